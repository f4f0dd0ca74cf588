# Three nodes with a worker and all services except TFTP, their data in named volumes. The nodes answer at http://127.0.0.1:7101
# to 7103, and the services at the ports that `flotilla dev` uses (docs/reference/ports.md lists them):
#
#   docker compose -f deploy/compose.yaml up -d --wait
#   docker compose -f deploy/compose.yaml down             stops them; `down -v` deletes their data, too
#
# The first start builds the image with the profile quick, in about a quarter of an hour on two CPUs. It leaves the services
# unoptimised; to measure them, add FLOTILLA_PROFILE=release to deploy/.env and run `up --build`.
#
# To add Prometheus (http://127.0.0.1:9090), Grafana (http://127.0.0.1:3000), this directory's alerts and dashboards,
# and Jaeger for request traces (http://127.0.0.1:16686), run this before the first start:
#
#   echo COMPOSE_PROFILES=observability >> deploy/.env
#
# That changes the nodes' settings; for a running cluster, see docs/operate/monitor.md.
name: flotilla

x-node: &node
  image: ${FLOTILLA_IMAGE:-flotilla}
  restart: unless-stopped
  # A node takes at most 17 s to transfer leadership, finish requests and exit; usually under 1 s.
  stop_grace_period: 20s
  # The node writes only to its volume and needs no other privileges.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # The name by which health checks and the load balancer reach programs on the host.
  extra_hosts: ["host.docker.internal:host-gateway"]

x-settings: &settings
  FLOTILLA_MEMBERS: 1=n1:7201/n1:7101,2=n2:7201/n2:7101,3=n3:7201/n3:7101
  FLOTILLA_PEER_LISTEN: 0.0.0.0:7201
  FLOTILLA_HTTP_LISTEN: 0.0.0.0:7101
  # There is no encryption or authentication. That is safe only here: the network below contains only
  # these containers, and their ports are published on loopback. Do not expose them further.
  FLOTILLA_INSECURE: "true"
  FLOTILLA_SERVICES_BALANCER_ENABLED: "true"
  FLOTILLA_SERVICES_BALANCER_LISTEN: 0.0.0.0:8080
  FLOTILLA_SERVICES_CHAT_ENABLED: "true"
  FLOTILLA_SERVICES_CHAT_LISTEN: 0.0.0.0:7305
  FLOTILLA_SERVICES_CONSUL_ENABLED: "true"
  FLOTILLA_SERVICES_CONSUL_LISTEN: 0.0.0.0:8500
  FLOTILLA_SERVICES_DNS_ENABLED: "true"
  FLOTILLA_SERVICES_DNS_LISTEN: 0.0.0.0:8600
  FLOTILLA_SERVICES_ETCD_ENABLED: "true"
  FLOTILLA_SERVICES_ETCD_LISTEN: 0.0.0.0:2379
  FLOTILLA_SERVICES_GRAPHITE_ENABLED: "true"
  FLOTILLA_SERVICES_GRAPHITE_LISTEN: 0.0.0.0:2003
  FLOTILLA_SERVICES_KAFKA_ENABLED: "true"
  FLOTILLA_SERVICES_KAFKA_LISTEN: 0.0.0.0:9092,external=0.0.0.0:9094
  FLOTILLA_SERVICES_MEMBERS_ENABLED: "true"
  FLOTILLA_SERVICES_MEMBERS_LISTEN: 0.0.0.0:7400
  FLOTILLA_SERVICES_PUBSUB_ENABLED: "true"
  FLOTILLA_SERVICES_PUBSUB_LISTEN: 0.0.0.0:7304
  FLOTILLA_SERVICES_REDIS_ENABLED: "true"
  FLOTILLA_SERVICES_REDIS_LISTEN: 0.0.0.0:6379
  FLOTILLA_SERVICES_S3_ENABLED: "true"
  FLOTILLA_SERVICES_S3_LISTEN: 0.0.0.0:9000
  FLOTILLA_SERVICES_SAMPLE_ENABLED: "true"
  FLOTILLA_SERVICES_SAMPLE_LISTEN: 0.0.0.0:7301
  FLOTILLA_SERVICES_STATSD_ENABLED: "true"
  FLOTILLA_SERVICES_STATSD_LISTEN: 0.0.0.0:8125
  FLOTILLA_SERVICES_SYSLOG_ENABLED: "true"
  FLOTILLA_SERVICES_SYSLOG_LISTEN: 0.0.0.0:5514
  FLOTILLA_SERVICES_WEB_ENABLED: "true"
  FLOTILLA_SERVICES_WEB_LISTEN: 0.0.0.0:8081
  FLOTILLA_SERVICES_ZOOKEEPER_ENABLED: "true"
  FLOTILLA_SERVICES_ZOOKEEPER_LISTEN: 0.0.0.0:2181
  # With Jaeger the nodes trace every request; without it, none.
  FLOTILLA_TRACES_ENDPOINT: ${COMPOSE_PROFILES:+http://jaeger:4318}
  FLOTILLA_TRACES_SHARE: 1

services:
  # Kafka clients connect to the addresses that the nodes advertise. Those in containers start at n1:9092, and
  # those on the host at 127.0.0.1:7231, which is the listener `external`.
  n1:
    <<: *node
    # Only this service builds: parallel builds would contend for the image name.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      args: { PROFILE: "${FLOTILLA_PROFILE:-quick}" }
    environment: { <<: *settings, FLOTILLA_NODE: 1, FLOTILLA_SERVICES_KAFKA_ADVERTISE: "external=127.0.0.1:7231" }
    ports:
      - 127.0.0.1:7101:7101
      - 127.0.0.1:7111:7301 # sample
      - 127.0.0.1:7121:8600 # dns
      - 127.0.0.1:7121:8600/udp # dns
      - 127.0.0.1:7131:8500 # consul
      - 127.0.0.1:7141:8080 # balancer
      - 127.0.0.1:7151:8081 # web
      - 127.0.0.1:7161:7400/udp # members
      - 127.0.0.1:7171:6379 # redis
      - 127.0.0.1:7181:7304 # pubsub
      - 127.0.0.1:7191:7305 # chat
      - 127.0.0.1:7211:9000 # s3
      - 127.0.0.1:7231:9094 # kafka
      - 127.0.0.1:7241:5514 # syslog
      - 127.0.0.1:7241:5514/udp # syslog
      - 127.0.0.1:7251:2003 # graphite
      - 127.0.0.1:7251:2003/udp # graphite
      - 127.0.0.1:7261:8125 # statsd
      - 127.0.0.1:7261:8125/udp # statsd
      - 127.0.0.1:7271:2379 # etcd
      - 127.0.0.1:7281:2181 # zookeeper
    volumes: ["n1:/var/lib/flotilla"]
  n2:
    <<: *node
    environment: { <<: *settings, FLOTILLA_NODE: 2, FLOTILLA_SERVICES_KAFKA_ADVERTISE: "external=127.0.0.1:7232" }
    ports:
      - 127.0.0.1:7102:7101
      - 127.0.0.1:7112:7301
      - 127.0.0.1:7122:8600
      - 127.0.0.1:7122:8600/udp
      - 127.0.0.1:7132:8500
      - 127.0.0.1:7142:8080
      - 127.0.0.1:7152:8081
      - 127.0.0.1:7162:7400/udp
      - 127.0.0.1:7172:6379
      - 127.0.0.1:7182:7304
      - 127.0.0.1:7192:7305
      - 127.0.0.1:7212:9000
      - 127.0.0.1:7232:9094
      - 127.0.0.1:7242:5514
      - 127.0.0.1:7242:5514/udp
      - 127.0.0.1:7252:2003
      - 127.0.0.1:7252:2003/udp
      - 127.0.0.1:7262:8125
      - 127.0.0.1:7262:8125/udp
      - 127.0.0.1:7272:2379
      - 127.0.0.1:7282:2181
    volumes: ["n2:/var/lib/flotilla"]
  n3:
    <<: *node
    environment: { <<: *settings, FLOTILLA_NODE: 3, FLOTILLA_SERVICES_KAFKA_ADVERTISE: "external=127.0.0.1:7233" }
    ports:
      - 127.0.0.1:7103:7101
      - 127.0.0.1:7113:7301
      - 127.0.0.1:7123:8600
      - 127.0.0.1:7123:8600/udp
      - 127.0.0.1:7133:8500
      - 127.0.0.1:7143:8080
      - 127.0.0.1:7153:8081
      - 127.0.0.1:7163:7400/udp
      - 127.0.0.1:7173:6379
      - 127.0.0.1:7183:7304
      - 127.0.0.1:7193:7305
      - 127.0.0.1:7213:9000
      - 127.0.0.1:7233:9094
      - 127.0.0.1:7243:5514
      - 127.0.0.1:7243:5514/udp
      - 127.0.0.1:7253:2003
      - 127.0.0.1:7253:2003/udp
      - 127.0.0.1:7263:8125
      - 127.0.0.1:7263:8125/udp
      - 127.0.0.1:7273:2379
      - 127.0.0.1:7283:2181
    volumes: ["n3:/var/lib/flotilla"]

  # Founds the cluster at the first start. Its volume remembers that, so nodes that have lost theirs found no empty cluster. The
  # volume also holds the recovery key.
  create:
    <<: *node
    restart: "no"
    entrypoint: [sh, -ec]
    command:
      - |
        [ ! -e founded ] || exit 0
        flotilla cluster create --nodes n1:7101,n2:7101,n3:7101 --recovery-key recovery-key --timeout 5m
        touch founded
    depends_on: [n1, n2, n3]
    volumes: ["create:/var/lib/flotilla"]

  # Runs programs, schedules, MapReduce jobs and streams. Programs see this container, not the host.
  worker:
    <<: *node
    command: [worker, --name, worker]
    # Reaps orphaned child processes.
    init: true
    environment:
      FLOTILLA_NODES: n1:7101,n2:7101,n3:7101
    # The image's health check is for nodes. A worker is healthy while the cluster lists it.
    healthcheck: { test: "flotilla work workers | grep --quiet ^worker" }
    depends_on:
      create: { condition: service_completed_successfully }
    tmpfs: [/tmp]
    volumes: ["worker:/var/lib/flotilla"]

  prometheus:
    profiles: [observability]
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus
  grafana:
    profiles: [observability]
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      # Anonymous users on this machine's loopback can view; `admin` can edit.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/cluster.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro

  jaeger:
    profiles: [observability]
    image: jaegertracing/jaeger:2.11.0
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # The nodes reach its port 4318 by name.
    ports: ["127.0.0.1:16686:16686"]

volumes:
  n1:
  n2:
  n3:
  create:
  worker:
  prometheus:
