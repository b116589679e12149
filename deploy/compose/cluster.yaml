# One site of three nodes on one host: to try a take-over, and as the pattern for three hosts.
# docs/start/install.md says what must be next to this file, and how it is made:
#
#   keys/cluster.secret   the secret by which the nodes authenticate each other
#   data/n1, n2, n3       each node's data folder
#   data/run              sockets for NBD clients on this host, one for each node
#
# All of it belongs to 65532, the user of the containers. Gateways in the network "site" reach NATS at n1, n2 and n3.
x-node: &node
  image: ${TIDEMARK_IMAGE:-tidemark:latest}
  build:
    context: ../..
    dockerfile: deploy/container/Containerfile
  restart: unless-stopped
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # More than serve allows its parts to stop.
  stop_grace_period: 210s
  networks: [site]
  environment:
    TIDEMARK_CLUSTER_JOIN: n1:6222,n2:6222,n3:6222
    TIDEMARK_CLUSTER_SECRET_FILE: /run/secrets/cluster.secret
  secrets: [{source: cluster, target: cluster.secret}]

services:
  n1:
    <<: *node
    command: ["serve", "--data", "/data", "--site", "${TIDEMARK_SITE:?the name of the site}", "--node", "n1",
      "--listen", "n1", "--cluster-listen", "n1:6222", "--nbd", "unix:/run/tidemark/n1"]
    volumes: [{type: bind, source: ./data/n1, target: /data}, {type: bind, source: ./data/run, target: /run/tidemark}]

  n2:
    <<: *node
    command: ["serve", "--data", "/data", "--site", "${TIDEMARK_SITE:?the name of the site}", "--node", "n2",
      "--listen", "n2", "--cluster-listen", "n2:6222", "--nbd", "unix:/run/tidemark/n2"]
    volumes: [{type: bind, source: ./data/n2, target: /data}, {type: bind, source: ./data/run, target: /run/tidemark}]

  n3:
    <<: *node
    command: ["serve", "--data", "/data", "--site", "${TIDEMARK_SITE:?the name of the site}", "--node", "n3",
      "--listen", "n3", "--cluster-listen", "n3:6222", "--nbd", "unix:/run/tidemark/n3"]
    volumes: [{type: bind, source: ./data/n3, target: /data}, {type: bind, source: ./data/run, target: /run/tidemark}]

networks:
  site: {}

secrets:
  cluster: {file: ./keys/cluster.secret}
