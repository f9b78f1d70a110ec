#!/usr/bin/env bash
# Runs in the new image before an upgrade or a rollback, and fails if the change could cost the quorum.
# The PREFLIGHT_ variables describe the new release, and the mounted ConfigMap the running one.
# It uses only what the image of the previous release has.
set -uo pipefail
shopt -s nullglob
running=/etc/umbel-release
# Covers the restart of a pod.
wait_seconds=30

fail() {
  printf 'The %s was not applied. %s\n' "$PREFLIGHT_ACTION" "$1"
  if [ "$PREFLIGHT_ACTION" = rollback ]; then
    echo "Helm now blocks upgrades, because it leaves this rollback pending." \
      "To end that, roll back to the revision that \`helm history\` shows as deployed."
  fi
  exit 1
}

# get POD PATH: prints the HTTP response of a pod's monitoring listener. The image has no HTTP client.
get() {
  # shellcheck disable=SC2016
  timeout 5 bash -c 'exec 3<>"$1" && printf "GET %s HTTP/1.0\r\n\r\n" "$2" >&3 && cat <&3' \
    get "/dev/tcp/$1.$PREFLIGHT_NODES_HOST/$PREFLIGHT_MONITORING_PORT" "$2" 2>/dev/null
}

# total PATTERN: sums the matching series of the metrics on standard input.
total() {
  awk -v pattern="^$1" '$0 ~ pattern { total += $NF } END { print total + 0 }'
}

# Prints one line for each problem of a pod, which starts with the name of the check.
inspect() {
  local pod=$1 readiness metrics members shards
  # A sidecar that rejects the request closes the connection, or responds with a status of 4xx.
  if ! readiness=$(get "$pod" '/readyz?verbose') || ! metrics=$(get "$pod" /metrics) || [[ $metrics != HTTP/1.?\ [25]* ]]; then
    echo "health: $pod does not respond on port $PREFLIGHT_MONITORING_PORT."
    return
  fi

  if [[ $readiness != HTTP/1.?\ 200* ]]; then
    echo "health: $pod is not ready. \`umbel ctl status\` in that pod shows why."
  elif (($(total 'umbel_cluster_peers.*"(unreachable|gone)"' <<<"$metrics") > 0)); then
    echo "health: $pod cannot reach all members."
  elif (($(total 'umbel_cluster_shards_without_owner |umbel_shard_groups.*"quarantined"' <<<"$metrics") > 0)); then
    echo "health: $pod reports shards that are quarantined or have no owner."
  fi

  members=$(($(total umbel_cluster_peers <<<"$metrics") + 1))
  if $is_shrinking && ((members > PREFLIGHT_REPLICAS)); then
    echo "size: the cluster has $members members, but replicas would be $PREFLIGHT_REPLICAS." \
      "Keep replicas=$members, or first drain and remove the nodes of the highest pods."
  fi

  # A restore, which needs maintenance mode, can change the number.
  shards=$(grep -oP 'of \K\d+(?= shards)' <<<"$readiness" | head -n 1)
  if [[ $shards && $shards != "$PREFLIGHT_SHARDS" && -z $PREFLIGHT_MAINTENANCE ]]; then
    echo "shards: the cluster has $shards shards, and cannot change to $PREFLIGHT_SHARDS. Keep shards=$shards."
  fi
}

# Succeeds if all nodes run a later release than the image, without a hold. An earlier release starts on their data, but cannot read all of it.
is_downgrade() {
  local n version
  if [ -e $running/hold-release ] || grep -q '^ *"\?hold_release' $running/umbel.toml; then
    return 1
  fi
  for ((n = 0; n < replicas; n++)); do
    version=$(get "$PREFLIGHT_NAME-$n" /metrics | grep -oP '^umbel_build_info.*version="\K[\d.]+') || return 1
    if printf '%s\n' "$version" "$image_version" | sort --version-sort --check=quiet; then
      return 1
    fi
  done
}

# Prints why an unhealthy cluster does not block this change. Fails if it does.
health_exemption() {
  local files=("$running"/maintenance-*) wanted
  local current=${files[*]##*-}
  read -ra wanted <<<"$PREFLIGHT_MAINTENANCE"

  if [[ $PREFLIGHT_ACTION = upgrade && $PREFLIGHT_REPAIR_REVISION = "$PREFLIGHT_REVISION" ]]; then
    echo "this is a repair"
  elif [[ $PREFLIGHT_PODS_ARE_READY = true ]] && (($(grep -c 'does not respond' <<<"$problems") == pods)); then
    echo "Kubernetes reports the pods as ready. A service mesh or a NetworkPolicy seems to block the checks of health, size and shards"
  elif $is_shrinking; then
    # Only healthy pods prove that the others are no longer members.
    return 1
  elif [[ $PREFLIGHT_ACTION = rollback && $PREFLIGHT_REPLICAS = "$replicas" ]]; then
    echo "this rollback keeps the size"
  elif [[ $current != "$PREFLIGHT_MAINTENANCE" || ${#wanted[@]} = "$replicas" ]]; then
    echo "this change concerns maintenance mode"
  else
    return 1
  fi
}

output=$(umbel config check --config /etc/umbel/umbel.toml 2>&1) || fail "The new image rejects the new configuration: $output"

# The ConfigMap is missing if the installation failed.
[ -e $running/umbel.toml ] || exit 0
replicas=$(grep -oP '^expected_nodes = \K\d+' $running/umbel.toml)
pods=$((replicas < PREFLIGHT_REPLICAS ? replicas : PREFLIGHT_REPLICAS))

image_version=$(umbel --version | grep -oP '^umbel \K[\d.]+')
if [ -z "$PREFLIGHT_MAINTENANCE" ] && is_downgrade; then
  fail "The cluster has finished its upgrade, and release $image_version cannot read its data. To go back, restore a backup of that release in maintenance mode."
fi

deadline=$((SECONDS + wait_seconds))
while true; do
  is_shrinking=false
  # `kubectl scale` adds pods that the ConfigMap does not count.
  if ((PREFLIGHT_REPLICAS < replicas)) || getent hosts "$PREFLIGHT_NAME-$PREFLIGHT_REPLICAS.$PREFLIGHT_NODES_HOST" >/dev/null; then
    is_shrinking=true
  fi

  problems=$(for ((n = 0; n < pods; n++)); do inspect "$PREFLIGHT_NAME-$n"; done)
  [ -n "$problems" ] || exit 0
  if blocker=$(grep -m 1 -v '^health: ' <<<"$problems"); then
    fail "Wrong $blocker"
  fi

  problems=${problems//health: /}
  if reason=$(health_exemption); then
    printf 'WARNING: a restart of a pod can interrupt service. The check passes because %s.\n%s\n' "$reason" "$problems"
    exit 0
  fi
  ((SECONDS < deadline)) || break
  sleep 2
done

# The failed attempt uses up a revision.
override="--set preflight.repairRevision=$((PREFLIGHT_REVISION + 1))"
[ "$PREFLIGHT_ACTION" = upgrade ] || override="--no-hooks and the number of the target revision"
fail "The cluster is not healthy, so stopping a pod could cost the quorum:
$problems
Wait for the cluster to recover. If this change is the repair, repeat the command with $override."
