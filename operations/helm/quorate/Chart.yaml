apiVersion: v2
name: quorate
description: PostgreSQL on a volume with six copies in three zones
type: application
# Both follow the version in Cargo.toml. appVersion is the default tag of the image.
version: 0.2.0-dev
appVersion: "0.2.0-dev"
# For `appArmorProfile` in a security context.
kubeVersion: ">=1.30.0-0"
