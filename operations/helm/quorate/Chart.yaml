apiVersion: v2
name: quorate
description: PostgreSQL on a volume with six copies in three zones
type: application
# Both follow the version in Cargo.toml. appVersion is the default tag of the image.
version: 0.1.0
appVersion: "0.1.0"
# For `appArmorProfile` in a security context.
kubeVersion: ">=1.30.0-0"
