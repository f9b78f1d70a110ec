# Stores history in one ClickHouse server: docker compose -f compose.yaml -f clickhouse.yaml up -d
x-node: &node
  environment:
    UMBEL__HISTORY__BACKEND: clickhouse
    UMBEL__HISTORY__CLICKHOUSE__URLS: '["http://clickhouse:8123"]'
    UMBEL__HISTORY__CLICKHOUSE__PASSWORD_FILE: /run/secrets/clickhouse
  secrets: [clickhouse]

services:
  umbel-1: *node
  umbel-2: *node
  umbel-3: *node

  clickhouse:
    image: clickhouse/clickhouse-server:26.11
    restart: unless-stopped
    environment:
      CLICKHOUSE_DB: umbel
      CLICKHOUSE_USER: umbel
      CLICKHOUSE_PASSWORD: ${CLICKHOUSE_PASSWORD:?set it in .env}
      READER_PASSWORD: ${CLICKHOUSE_READER_PASSWORD:?set it in .env}
    ulimits: { nofile: 262144 }
    volumes:
      - ../clickhouse/reader.xml:/etc/clickhouse-server/users.d/reader.xml:ro
      - clickhouse:/var/lib/clickhouse

  grafana:
    environment:
      GF_PLUGINS_PREINSTALL_SYNC: grafana-clickhouse-datasource
      READER_PASSWORD: ${CLICKHOUSE_READER_PASSWORD:?set it in .env}
    configs:
      - { source: clickhouse-datasource, target: /etc/grafana/provisioning/datasources/clickhouse.yaml }
      - { source: clickhouse-dashboards, target: /etc/grafana/provisioning/dashboards/clickhouse.yaml }
    volumes: ["../clickhouse:/etc/grafana/clickhouse:ro"]

configs:
  clickhouse-datasource:
    content: |
      apiVersion: 1
      datasources:
        - name: ClickHouse
          type: grafana-clickhouse-datasource
          jsonData: { host: clickhouse, port: 9000, protocol: native, username: reader, defaultDatabase: umbel }
          secureJsonData: { password: $$READER_PASSWORD }
  clickhouse-dashboards:
    content: |
      apiVersion: 1
      providers:
        - { name: Umbel devices, type: file, options: { path: /etc/grafana/clickhouse } }

secrets:
  clickhouse: { environment: CLICKHOUSE_PASSWORD }

volumes:
  clickhouse:
