#!/usr/bin/env bash
# package.rs runs this script in separate namespaces. An in-memory overlay on the root file system receives all changes.
set -euo pipefail
package=$(realpath "$1")
layer=$(mktemp -d)
mount -t tmpfs tmpfs "$layer"
mkdir "$layer"/{upper,work,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$layer/upper,workdir=$layer/work" "$layer/root"
root=$layer/root
mount -t proc proc "$root/proc"
mount --bind /dev "$root/dev"
mount -t tmpfs tmpfs "$root/tmp"
ip link set lo up
cp "$package" "$root/umbel.deb"

chroot "$root" bash -euo pipefail <<'GUEST'
step() { echo "== $1"; }
is() { [ "$2" = "$3" ] || { echo "$1: $2 instead of $3"; exit 1; }; }
not() { if "$@"; then echo "it should fail: $*"; exit 1; fi; }
owner() { stat -c '%U:%G %a' "$1"; }
as_user="setpriv --reuid umbel --regid umbel --init-groups"
export DEBIAN_FRONTEND=noninteractive
config=/etc/umbel/umbel.toml

step install
dpkg -i /umbel.deb
is "data folder" "$(owner /var/lib/umbel)" "umbel:umbel 700"
is "configuration" "$(owner /etc/umbel) $(owner $config)" "root:umbel 750 root:umbel 640"
umbel config check --config $config

step "a user, a server certificate"
cat >>$config <<END
[[user]]
name = "app"
password_hash = "$(echo secret | umbel user hash)"
END
umbel ca --dir /etc/umbel init
umbel ca --dir /etc/umbel server localhost
$as_user test -r /etc/umbel/server.key
not $as_user test -r /etc/umbel/ca.key
# Uncomment all settings in the shipped file, except the cluster's. A setting has no space after its #.
sed -i -e '/^# --- Remote devices/,/^# --- Cluster/ { /^# /d; s/^#// }' $config
umbel config check --config $config

serve() {
  rm -f /tmp/ports
  $as_user umbel node --config $config --ports-file /tmp/ports 2>/tmp/log &
  node=$!
  until [ -e /tmp/ports ]; do kill -0 $node || { cat /tmp/log; exit 1; }; sleep 0.1; done
}

step serve
serve
mosquitto_pub -u app -P secret -t test/door -m open -r -q 1
is "a message" "$(mosquitto_sub -u app -P secret -t 'test/#' -C 1 -W 10)" open
is "the same over TLS" \
  "$(mosquitto_sub -p 8884 --cafile /etc/umbel/ca.pem -u app -P secret -t 'test/#' -C 1 -W 10)" open
not mosquitto_pub -u app -P wrong -t test/door -m shut
umbel ctl status
kill $node; wait $node

step upgrade
echo "# mine" >>$config
dpkg -i /umbel.deb
is "the last line" "$(tail -n 1 $config)" "# mine"
serve
is "a message of before" "$(mosquitto_sub -u app -P secret -t 'test/#' -C 1 -W 10)" open
kill $node; wait $node

step "remove, purge"
dpkg -r umbel
test -e $config
test -e /var/lib/umbel/lock
not test -e /usr/bin/umbel
dpkg -P umbel
not test -e $config
not test -e /var/lib/umbel
test -e /etc/umbel/ca.key
GUEST
