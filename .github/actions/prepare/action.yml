name: prepare
description: Installs Rust, PostgreSQL 15 and micromamba.

runs:
  using: composite
  steps:
    # Installs the version in rust-toolchain.toml.
    - run: rustup toolchain install && rustup target add thumbv7em-none-eabi
      shell: bash
    # Ubuntu 24.04 has only PostgreSQL 16, and the recorded clusters need 15.
    - run: |
        sudo apt-get update
        sudo apt-get purge -y postgresql-16
        sudo apt-get install -y postgresql-common
        sudo /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y
        echo "create_main_cluster = false" | sudo tee -a /etc/postgresql-common/createcluster.conf
        sudo apt-get install -y postgresql-15
      shell: bash
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # Servers run as `postgres`, which must reach the clone.
    - run: chmod o+x "$HOME"
      shell: bash
