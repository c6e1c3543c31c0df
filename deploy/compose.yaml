# Three voters and two members on one machine. Set a secret first: export QUORATE_COOKIE=$(openssl rand -hex 32)
#   docker compose -f deploy/compose.yaml up --build --detach
#   docker compose -f deploy/compose.yaml exec a quorate members --node a:9101
# After the first start, keep nodes that lose their volumes from founding an empty cluster:
#   echo QUORATE_JOIN_ONLY=true >> deploy/.env && docker compose -f deploy/compose.yaml up --detach
#   deploy/kill.sh          # kills one container after the other
name: quorate

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  environment:
    QUORATE_COOKIE: ${QUORATE_COOKIE:?set it to the secret of the cluster}
    QUORATE_JOIN_ONLY: ${QUORATE_JOIN_ONLY:-false}
  restart: always
  stop_grace_period: 60s

x-voters: &voters app@a:9101,app@b:9101,app@c:9101

services:
  a:
    <<: *node
    command: [node, --name, "app@a:9101", --listen-host, 0.0.0.0, --metrics, "0.0.0.0:9102", --grace-s=30, --voters, *voters, --data-dir, /data]
    volumes: ["a:/data"]
  b:
    <<: *node
    command: [node, --name, "app@b:9101", --listen-host, 0.0.0.0, --metrics, "0.0.0.0:9102", --grace-s=30, --voters, *voters, --data-dir, /data]
    volumes: ["b:/data"]
  c:
    <<: *node
    command: [node, --name, "app@c:9101", --listen-host, 0.0.0.0, --metrics, "0.0.0.0:9102", --grace-s=30, --voters, *voters, --data-dir, /data]
    volumes: ["c:/data"]
  web1:
    <<: *node
    command: [node, --name, "web@web1:9101", --listen-host, 0.0.0.0, --metrics, "0.0.0.0:9102", --grace-s=30, --cluster, *voters]
  web2:
    <<: *node
    command: [node, --name, "web@web2:9101", --listen-host, 0.0.0.0, --metrics, "0.0.0.0:9102", --grace-s=30, --cluster, *voters]

volumes:
  a:
  b:
  c:
