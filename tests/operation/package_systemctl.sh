#!/usr/bin/env bash
# Replaces systemctl and deb-systemd-invoke in package_guest.sh, where systemd does not run.
set -euo pipefail
[[ $0 = /mock/* ]] || { echo "Run package.sh instead." >&2; exit 2; }

case "$*" in
  "start umbel.service" | "enable --now umbel.service")
    rm -f /tmp/ports
    flock /run/service.lock bash -c 'echo $$ >/run/service.pid; exec "$@"' - \
      setpriv --reuid umbel --regid umbel --init-groups \
      umbel node --config /etc/umbel/umbel.toml --ports-file /tmp/ports >>/var/log/umbel.log 2>&1 &
    until [ -e /tmp/ports ]; do kill -0 $!; sleep 0.1; done
    ;;
  "stop umbel.service")
    flock --nonblock /run/service.lock true || kill "$(cat /run/service.pid)"
    flock --timeout 60 /run/service.lock true
    ;;
esac
