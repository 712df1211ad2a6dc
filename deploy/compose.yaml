# A three-node demo cluster on one machine, with APIs on 127.0.0.1:5010, :5020 and :5030.
# For real use, replace the API keys in cluster/confman.json, add Cluster.Secret, and restrict access
# to the file. It must stay readable by the container user, 65532.
#
# There is no healthcheck. The image has no HTTP probe, and a restart would not help: a node exits on
# a fatal error, and one that is not ready is waiting for its peers. Monitor /health/ready or /metrics.
name: confman

x-node: &node
  image: confman
  restart: unless-stopped
  stop_grace_period: 30s # covers a graceful shutdown
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

services:
  node1:
    <<: *node
    build: # builds the image for all three nodes
      context: ..
      dockerfile: deploy/Dockerfile
    command: ["-node", "node1"]
    ports: ["127.0.0.1:5010:5000"]
    volumes: ["./cluster:/etc/confman:ro", "node1:/data"]
  node2:
    <<: *node
    pull_policy: never
    command: ["-node", "node2"]
    ports: ["127.0.0.1:5020:5000"]
    volumes: ["./cluster:/etc/confman:ro", "node2:/data"]
  node3:
    <<: *node
    pull_policy: never
    command: ["-node", "node3"]
    ports: ["127.0.0.1:5030:5000"]
    volumes: ["./cluster:/etc/confman:ro", "node3:/data"]

volumes:
  node1:
  node2:
  node3:
