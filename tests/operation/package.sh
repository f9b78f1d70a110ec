#!/usr/bin/env bash
# Tests an installation in a disposable copy of this machine: package.sh DOWNLOADS|BINARY
# DOWNLOADS is the directory that node/deploy/release prints. Needs root.
set -euo pipefail
umask 022
input=$(realpath -e "${1:?usage: package.sh DOWNLOADS|BINARY}")

# The namespaces keep the default ports free, and end all processes and mounts with the test.
if [ $$ != 1 ] || [ $# = 1 ]; then
  layer=$(mktemp -d)
  trap 'rmdir "$layer"' EXIT
  unshare --mount --net --pid --fork --kill-child bash "$0" "$input" "$layer"
  exit
fi

# An in-memory overlay on the root file system receives all changes.
layer=$2
mount -t tmpfs tmpfs "$layer"
mkdir "$layer"/{upper,work,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$layer/upper,workdir=$layer/work" "$layer/root"
root=$layer/root
mount -t proc proc "$root/proc"
mount --bind /dev "$root/dev"
mount -t tmpfs tmpfs "$root/tmp"
mount -t tmpfs -o mode=0755 tmpfs "$root/run"
ip link set lo up
cp -rT "$input" "$root/input"
cp "$(dirname "$0")/package_guest.sh" "$root"
install -D "$(dirname "$0")/package_systemctl.sh" "$root/mock/systemctl"
ln -s systemctl "$root/mock/deb-systemd-invoke"

mkdir "$root/tmp/home"
chroot "$root" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp/home bash /package_guest.sh </dev/null
