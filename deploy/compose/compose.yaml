# One site: a NATS server, and each service in a container of its own. docs/start/install.md
# says what must be next to this file, and how it is made:
#
#   nats/       ../nats with this site's users.conf
#   keys/       the seeds of the services, one file each; the token for metrics and dashboard
#   data/node   the node's data folder; its services share it
#   data/nats   the streams
#   data/run    sockets for NBD clients on this host
#
# All of it belongs to 65532, the user of the containers.
name: tidemark

x-process: &process
  restart: unless-stopped
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # More than serve allows its parts to stop.
  stop_grace_period: 90s
  ulimits:
    nofile: 262144
  networks: [site]

x-service: &service
  <<: *process
  image: ${TIDEMARK_IMAGE:-tidemark:latest}
  build:
    context: ../..
    dockerfile: deploy/container/Containerfile
  depends_on:
    nats:
      condition: service_healthy
  healthcheck:
    test: ["CMD", "/tidemark", "health", "--http", "127.0.0.1:8080", "--timeout", "4s"]
    interval: 10s
    timeout: 5s
    start_period: 60s

x-node: &node
  type: bind
  source: ./data/node
  target: /data
  bind:
    create_host_path: false

x-sockets: &sockets
  type: bind
  source: ./data/run
  target: /run/tidemark
  bind:
    create_host_path: false

services:
  nats:
    <<: *process
    # The version that Tidemark is tested with.
    image: nats:2.15.4-alpine
    command: ["--config", "/etc/nats/nats-server.conf"]
    environment:
      TIDEMARK_NATS_NAME: ${TIDEMARK_SITE:?the name of the site}-nats
      # Both can be reached from the other containers alone: no port is published.
      TIDEMARK_NATS_LISTEN: 0.0.0.0:4222
      TIDEMARK_NATS_MONITOR: 0.0.0.0:8222
      TIDEMARK_NATS_STORE: /store
      TIDEMARK_NATS_MAX_FILE: ${TIDEMARK_NATS_MAX_FILE:-100GB}
      TIDEMARK_NATS_PID: /store/nats.pid
    volumes:
      - type: bind
        source: ./nats
        target: /etc/nats
        read_only: true
        bind:
          create_host_path: false
      - type: bind
        source: ./data/nats
        target: /store
        bind:
          create_host_path: false
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8222/healthz"]
      interval: 5s
      timeout: 3s
      start_period: 60s

  journal:
    <<: *service
    command: ["serve", "--services", "journal", "--data", "/data", "--site", "${TIDEMARK_SITE}", "--node", "${TIDEMARK_NODE:-node-1}",
      "--nats-url", "nats://nats:4222", "--nats-monitor", "http://nats:8222", "--creds", "/run/secrets/nats.seed",
      "--nbd", "unix:/run/tidemark/nbd", "--http", "0.0.0.0:8080", "--http-token-file", "/run/secrets/http.token"]
    secrets: [{source: journal, target: nats.seed}, {source: http, target: http.token}]
    volumes: [*node, *sockets]

  replayer:
    <<: *service
    command: ["serve", "--services", "replayer", "--data", "/data", "--site", "${TIDEMARK_SITE}", "--node", "${TIDEMARK_NODE:-node-1}",
      "--nats-url", "nats://nats:4222", "--nats-monitor", "http://nats:8222", "--creds", "/run/secrets/nats.seed",
      "--nbd", "unix:/run/tidemark/nbd-replicas", "--http", "0.0.0.0:8080", "--http-token-file", "/run/secrets/http.token"]
    secrets: [{source: replayer, target: nats.seed}, {source: http, target: http.token}]
    volumes: [*node, *sockets]

  policy:
    <<: *service
    command: ["serve", "--services", "policy", "--data", "/data", "--site", "${TIDEMARK_SITE}", "--node", "${TIDEMARK_NODE:-node-1}",
      "--nats-url", "nats://nats:4222", "--nats-monitor", "http://nats:8222", "--creds", "/run/secrets/nats.seed",
      "--http", "0.0.0.0:8080", "--http-token-file", "/run/secrets/http.token"]
    secrets: [{source: policy, target: nats.seed}, {source: http, target: http.token}]
    volumes: [*node]

  notifier:
    <<: *service
    command: ["serve", "--services", "notifier", "--data", "/data", "--site", "${TIDEMARK_SITE}", "--node", "${TIDEMARK_NODE:-node-1}",
      "--nats-url", "nats://nats:4222", "--nats-monitor", "http://nats:8222", "--creds", "/run/secrets/nats.seed",
      "--http", "0.0.0.0:8080", "--http-token-file", "/run/secrets/http.token"]
    secrets: [{source: notifier, target: nats.seed}, {source: http, target: http.token}]
    volumes: [*node]
    # The dashboard, for this host; the password is the token.
    ports: ["127.0.0.1:8080:8080"]

  # Admits peers to the NATS server, according to the site's log. It shares that server's processes
  # to signal it, and its configuration to write the users there.
  gate:
    <<: *service
    command: ["access", "users", "/etc/nats/users.txt", "--site", "${TIDEMARK_SITE}",
      "--nats-url", "nats://nats:4222", "--creds", "/run/secrets/nats.seed",
      "--follow", "/etc/nats/users.conf", "--reload", "/store/nats.pid"]
    pid: "service:nats"
    # It listens nowhere.
    healthcheck: {disable: true}
    secrets: [{source: gate, target: nats.seed}]
    volumes:
      - type: bind
        source: ./nats
        target: /etc/nats
        bind:
          create_host_path: false
      - type: bind
        source: ./data/nats
        target: /store
        read_only: true
        bind:
          create_host_path: false

networks:
  site: {}

secrets:
  # The token that a scraper or a browser needs to see more than whether a process is ready.
  http: {file: ./keys/http.token}
  journal: {file: ./keys/journal.seed}
  replayer: {file: ./keys/replayer.seed}
  policy: {file: ./keys/policy.seed}
  notifier: {file: ./keys/notifier.seed}
  gate: {file: ./keys/gate.seed}
