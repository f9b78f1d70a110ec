# docker build -f node/deploy/Dockerfile -t umbel .
FROM rust:1-bookworm AS build
WORKDIR /src
COPY . .
RUN node/deploy/debian/build

FROM debian:bookworm-slim
RUN --mount=from=build,source=/src/target/debian,target=/packages \
    apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates /packages/umbel_*.deb \
 && rm -rf /var/lib/apt/lists/*
USER umbel
# Writable, for commands such as `umbel ctl device create`.
WORKDIR /tmp
VOLUME /var/lib/umbel
EXPOSE 1883 8080 8083 8443 8444 8883 8884 9464 7400/tcp 7400/udp
HEALTHCHECK CMD ["umbel", "ctl", "status"]
ENTRYPOINT ["umbel"]
CMD ["node", "--config", "/etc/umbel/umbel.toml"]
