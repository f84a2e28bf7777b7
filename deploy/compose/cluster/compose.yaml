# Four nodes with three drives each, behind HAProxy, with Prometheus. See docs/how-to/containers.md.
name: cairn-cluster

x-node: &node
  image: cairn:0.4.0
  # The image is not published, so a registry could only return another project's image of this name.
  pull_policy: never
  command: ["server", "--peers", "cairn-{1..4}:7000", "/data/disk-{1..3}"]
  environment:
    CAIRN_CLUSTER_SECRET: ${CAIRN_CLUSTER_SECRET:?set it in .env to the output of openssl rand -hex 32}
    CAIRN_ROOT_ACCESS_KEY: ${CAIRN_ROOT_ACCESS_KEY:?set it in .env}
    CAIRN_ROOT_SECRET_KEY: ${CAIRN_ROOT_SECRET_KEY:?set it in .env}
    CAIRN_DEFAULT_BUCKETS: ${CAIRN_DEFAULT_BUCKETS:-}
    # Required if browsers open the console by a host name other than localhost.
    CAIRN_CONSOLE_URL: ${CAIRN_CONSOLE_URL:-}
    CAIRN_METRICS: ":9200"
    # The nodes publish no port, so only this network reaches them. Docker takes its addresses from these ranges.
    CAIRN_TRUSTED_PROXIES: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 60s

services:
  cairn-1:
    <<: *node
    hostname: cairn-1
    build:
      context: ../../..
      dockerfile: deploy/Dockerfile
    volumes: ["data-1:/data"]
  cairn-2:
    <<: *node
    hostname: cairn-2
    volumes: ["data-2:/data"]
  cairn-3:
    <<: *node
    hostname: cairn-3
    volumes: ["data-3:/data"]
  cairn-4:
    <<: *node
    hostname: cairn-4
    volumes: ["data-4:/data"]

  load-balancer:
    image: haproxy:3.2
    ports:
      - "9000:9000" # S3
      - "9100:9100" # console
    volumes:
      - ./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.5.0
    ports:
      - "127.0.0.1:9090:9090" # Prometheus has no login
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    restart: unless-stopped

volumes:
  data-1:
  data-2:
  data-3:
  data-4:
  prometheus:
