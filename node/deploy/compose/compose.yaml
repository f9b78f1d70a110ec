# Three Umbel nodes on one machine, with HAProxy, Prometheus and Grafana. See docs/containers.md.
name: umbel

x-node: &node
  image: umbel
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 45s
  secrets: [bootstrap]
  depends_on:
    certificates: { condition: service_completed_successfully }

x-config: &config ./umbel.toml:/etc/umbel/umbel.toml:ro
x-tls: &tls tls:/etc/umbel/tls:ro

services:
  # Creates a CA and a server certificate, once.
  certificates:
    image: umbel
    build: { context: ../../.., dockerfile: node/deploy/Dockerfile }
    network_mode: none
    # A volume at this path belongs to the image's user.
    volumes: ["tls:/var/lib/umbel"]
    working_dir: /var/lib/umbel
    entrypoint: [sh, -ec]
    command:
      - |
        test -f ca.pem || umbel ca --dir . init
        test -f server.pem || umbel ca --dir . server ${UMBEL_HOST:-localhost}

  # The host name is the node's name. A node with an empty volume replaces the member of that name.
  umbel-1:
    <<: *node
    hostname: umbel-1
    volumes: [*config, *tls, "data-1:/var/lib/umbel"]
    networks: { default: { ipv4_address: 172.28.74.11 } }
  umbel-2:
    <<: *node
    hostname: umbel-2
    volumes: [*config, *tls, "data-2:/var/lib/umbel"]
    networks: { default: { ipv4_address: 172.28.74.12 } }
  umbel-3:
    <<: *node
    hostname: umbel-3
    volumes: [*config, *tls, "data-3:/var/lib/umbel"]
    networks: { default: { ipv4_address: 172.28.74.13 } }

  haproxy:
    image: haproxy:3.0
    restart: unless-stopped
    # Fixed addresses, because this HAProxy configuration resolves names only at its start.
    environment:
      UMBEL_NODE_1: 172.28.74.11
      UMBEL_NODE_2: 172.28.74.12
      UMBEL_NODE_3: 172.28.74.13
    # HAProxy sizes its tables from this limit.
    ulimits: { nofile: 131072 }
    command: [haproxy, -f, /usr/local/etc/haproxy/haproxy.cfg, -f, /usr/local/etc/haproxy/compose.cfg]
    volumes:
      - ../haproxy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro
      - ./haproxy.cfg:/usr/local/etc/haproxy/compose.cfg:ro
    ports: ["8883:8883", "127.0.0.1:8884:8884", "127.0.0.1:8444:8444"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD:?set it in .env}
    configs:
      - { source: grafana-datasource, target: /etc/grafana/provisioning/datasources/umbel.yaml }
      - { source: grafana-dashboards, target: /etc/grafana/provisioning/dashboards/umbel.yaml }
    volumes:
      - ../grafana:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]

configs:
  grafana-datasource:
    content: |
      apiVersion: 1
      datasources:
        - { name: Prometheus, type: prometheus, access: proxy, url: "http://prometheus:9090", isDefault: true }
  grafana-dashboards:
    content: |
      apiVersion: 1
      providers:
        - { name: Umbel, type: file, options: { path: /etc/grafana/dashboards } }

secrets:
  bootstrap: { environment: BOOTSTRAP_SECRET }

networks:
  default:
    ipam:
      config: [{ subnet: 172.28.74.0/24, ip_range: 172.28.74.128/25 }]

volumes:
  tls:
  data-1:
  data-2:
  data-3:
  prometheus:
  grafana:
