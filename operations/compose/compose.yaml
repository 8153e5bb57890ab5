# Three machines with a read replica, a backup and Prometheus: see docs/operating/containers.md.
# After the first start, `docker compose exec db1 quorate pg init` creates the database.

x-image: &image
  image: ${QUORATE_IMAGE:-quorate:0.2.0-dev}
  read_only: true
  cap_drop: [ALL]

x-machine: &machine
  <<: *image
  depends_on:
    configure: { condition: service_completed_successfully }
  environment: { QUORATE_CONFIG: /etc/quorate/quorate.toml }
  restart: unless-stopped
  # Time for the primary's shutdown checkpoint.
  stop_grace_period: 5m
  # PostgreSQL's caches are sized from this.
  mem_limit: 2g
  shm_size: 256m
  tmpfs: [/tmp, /var/tmp]
  # For fusermount3. Quorate and PostgreSQL run without any capability.
  devices: ["${QUORATE_FUSE:-/dev/fuse}:/dev/fuse"]
  cap_add: [SYS_ADMIN]
  security_opt: ["apparmor=unconfined"]

services:
  # Creates the secrets and the certificates, and keeps the key of their authority to itself.
  configure:
    <<: *image
    build: { context: ../.., dockerfile: operations/Containerfile }
    network_mode: none
    healthcheck: { disable: true }
    entrypoint: [sh, /compose/configure]
    volumes:
      - .:/compose:ro
      - authority:/var/lib/quorate
      - bundle:/etc/quorate
      - token:/var/lib/quorate-token
  db1:
    <<: *machine
    hostname: db1
    ports: ["127.0.0.1:5441:5432", "127.0.0.1:5451:5433", "127.0.0.1:7401:7400"]
    volumes: ["db1:/var/lib/quorate", "bundle:/etc/quorate:ro", "backup:/var/backups/quorate"]
  db2:
    <<: *machine
    hostname: db2
    ports: ["127.0.0.1:5442:5432", "127.0.0.1:5452:5433", "127.0.0.1:7402:7400"]
    volumes: ["db2:/var/lib/quorate", "bundle:/etc/quorate:ro", "backup:/var/backups/quorate"]
  db3:
    <<: *machine
    hostname: db3
    ports: ["127.0.0.1:5443:5432", "127.0.0.1:5453:5433", "127.0.0.1:7403:7400"]
    volumes: ["db3:/var/lib/quorate", "bundle:/etc/quorate:ro", "backup:/var/backups/quorate"]
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    depends_on:
      configure: { condition: service_completed_successfully }
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - token:/etc/quorate:ro

volumes: { authority: {}, bundle: {}, token: {}, backup: {}, db1: {}, db2: {}, db3: {} }
