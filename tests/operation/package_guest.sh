#!/usr/bin/env bash
# The steps of package.sh. They change the whole system, so they run only in its disposable copy of this machine.
set -Eeuo pipefail
[ "$0" = /package_guest.sh ] || { echo "Run package.sh instead." >&2; exit 2; }
trap 'echo "package_guest.sh failed in line $LINENO" >&2' ERR
trap '[ $? = 0 ] || tail -n 30 /var/log/umbel.log /home/*/.local/share/umbel/umbel.log 2>/dev/null || true' EXIT

step() { echo "== $1"; }
is() { [ "$2" = "$3" ] || { echo "$1: $2 instead of $3"; exit 1; }; }
not() { if "$@"; then echo "it should fail: $*"; exit 1; fi; }
owner() { stat -c '%U:%G %a' "$1"; }
as_user="setpriv --reuid umbel --regid umbel --init-groups"
export DEBIAN_FRONTEND=noninteractive
config=/etc/umbel/umbel.toml
host=mqtt.umbel.test
on_device="timeout 60 nsenter --net=/run/netns/device"

serve() {
  rm -f /tmp/ports
  $as_user umbel node --config $config --ports-file /tmp/ports 2>/tmp/log &
  node=$!
  until [ -e /tmp/ports ]; do kill -0 $node || { cat /tmp/log; exit 1; }; sleep 0.1; done
}

create_device_network() {
  ip netns add device
  ip link add name node0 type veth peer name device0 netns device
  ip address add 192.0.2.1/24 dev node0
  ip link set node0 up
  $on_device ip address add 192.0.2.2/24 dev device0
  $on_device ip link set device0 up
  printf '127.0.0.1 localhost\n192.0.2.1 %s\n' $host >/etc/hosts
}

# first_fleet COMMAND...: from `init` to a connected device. COMMAND runs Umbel as the operator.
first_fleet() {
  step init
  "$@" init $host | tee init.out
  grep -qF "https://$host:8444/login#code=" init.out

  step import
  printf 'id,type,site\r\ndoor-7,door,hq\r\nlamp-1,lamp,plant\r\n' >fleet.csv
  "$@" ctl device import fleet.csv --certificates --out devices
  is "the mode of a key" "$(stat -c %a devices/lamp-1/device.key)" 600
  "$@" ctl device get lamp-1 -o json | tee device.json
  grep -qE '"type": ?"lamp"' device.json
  grep -qE '"site": ?"plant"' device.json

  step "a device in another network namespace"
  local files=devices/door-7 topic='$aws/things/door-7/shadow/update'
  local update=(-h $host -p 8883 --cafile $files/ca.pem -i door-7 -q 1 -t "$topic" -m '{"state":{"reported":{"door":"ajar"}}}')
  $on_device mosquitto_rr "${update[@]}" -e "$topic/accepted" --cert $files/device.pem --key $files/device.key
  "$@" ctl shadow get door-7 -o json | grep ajar
  not $on_device mosquitto_pub "${update[@]}"

  step "the remote API requires a login"
  is "the status" "$($on_device curl -sS --cacert $files/ca.pem -o /dev/null -w '%{http_code}' https://$host:8444/api/v1/devices)" 401
}

# check_contents PREFIX ZSH_DIRECTORY
check_contents() {
  "$1/bin/umbel" --version
  bash -ec "source $1/share/bash-completion/completions/umbel; complete -p umbel"
  grep -q '^#compdef umbel' "$1/share/zsh/$2/_umbel"
  grep -q '^complete -c umbel' "$1/share/fish/vendor_completions.d/umbel.fish"

  local doc=$1/share/doc/umbel page link
  test -s "$doc/docs/console.png"
  grep -oP '\]\(\K[\w./-]+(?=[#)])' "$doc"/{README.md,docs/*.md} | while IFS=: read -r page link; do
    [ -e "${page%/*}/$link" ] || { echo "$page: broken link $link"; exit 1; }
  done
}

tarball() {
  step "checksums, tarball"
  is "valid checksums" "$(cd /input && sha256sum --check SHA256SUMS | grep -c ': OK$')" 2
  mkdir prefix
  tar -xf /input/*.tar* -C prefix --strip-components 1
  check_contents prefix site-functions
  rm -r prefix
}

package_configured_by_hand() {
  step install
  dpkg -i /input/*.deb
  is "data folder" "$(owner /var/lib/umbel)" "umbel:umbel 700"
  is "configuration" "$(owner /etc/umbel) $(owner $config)" "root:umbel 750 root:umbel 640"
  umbel config check --config $config

  step "a user, a server certificate"
  printf '[[user]]\nname = "app"\npassword_hash = "%s"\n' "$(echo secret | umbel user hash)" >>$config
  umbel ca --dir /etc/umbel init
  umbel ca --dir /etc/umbel server localhost
  $as_user test -r /etc/umbel/server.key
  not $as_user test -r /etc/umbel/ca.key
  # Uncomment all settings in the shipped file, except the cluster's. A setting has no space after its #.
  sed -i -e '/^# --- Remote devices/,/^# --- Cluster/ { /^# /d; s/^#// }' $config
  umbel config check --config $config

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
  dpkg -i /input/*.deb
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
}

package_configured_by_init() {
  step "install again"
  rm -r /etc/umbel
  # Container images configure dpkg to leave out documentation.
  dpkg --path-include='/usr/share/*' -i /input/*.deb | grep 'umbel init HOST'
  check_contents /usr vendor-completions

  first_fleet umbel
  node=$(cat /run/umbel.pid)
  is "the node's user" "$(ps -o user= -p "$node")" umbel
  not $as_user test -r /etc/umbel/ca.key
  kill "$node"
  flock --timeout 60 /var/lib/umbel/lock true

  step "purge after init"
  dpkg -P umbel
  not test -e $config.before-init
  not test -e /var/log/umbel.log
  test -e /etc/umbel/ca.key
}

install_and_start() {
  rm -r /etc/umbel
  dpkg -i /input/*.deb
  curl -fsS --retry 30 --retry-delay 1 -X PUT -H 'content-type: application/json' -d '{}' http://127.0.0.1:8080/api/v1/devices/early
}

init_of_a_running_service() {
  local PATH=/mock:$PATH mode token
  mkdir -p /run/systemd/system
  for mode in "" --cluster; do
    step "init $mode keeps the data of the running service"
    install_and_start
    umbel init $host $mode
    umbel ctl device get early
    umbel ctl device create "late$mode"
    dpkg -P umbel
  done

  step "the running service joins a cluster"
  install_and_start
  umbel init $host --cluster --dir first --any-port >first.out
  token=$(umbel ctl --server "$(grep -m1 -oP -- '--server \K\S+' first.out)" cluster join-token | grep -oP 'umbel-join\.\S+' | sed -n 1p)
  umbel init $host --join "$(grep -oP -- '--join \K\S+' first.out)" --token "$token" --ca-dir first 2>&1 | tee join.out
  grep -qF /var/lib/umbel/joined join.out
  is "the new data folder" "$(owner /var/lib/umbel/joined)" "umbel:umbel 700"
  test -d /var/lib/umbel/log
}

binary_of_an_ordinary_user() {
  useradd --create-home --user-group newcomer
  cd ~newcomer
  install -D /input .cargo/bin/umbel
  first_fleet setpriv --reuid newcomer --regid newcomer --init-groups --reset-env "$PWD/.cargo/bin/umbel"
}

cd "$HOME"
create_device_network
if [ -d /input ]; then
  tarball
  package_configured_by_hand
  package_configured_by_init
  init_of_a_running_service
else
  binary_of_an_ordinary_user
fi
step passed
