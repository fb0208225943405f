#!/bin/bash
# Usage: machine.sh NAME
# This is the first process of a machine's namespaces. It gives the machine private copies of the folders that the page changes.
set -eu
if [ "$(readlink /proc/self/ns/mnt)" = "$TEST_MOUNTS" ]; then
  echo "machine.sh must be started by unshare" >&2
  exit 1
fi
umask 022
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o mode=755 tmpfs /var/log
mount -t sysfs sysfs /sys
for folder in /etc /var/lib; do
  layer=/run/layers$folder
  mkdir -p "$layer"/{upper,work}
  mount -t overlay -o "lowerdir=$folder,upperdir=$layer/upper,workdir=$layer/work" overlay "$folder"
done
rm -rf /etc/hosts /etc/resolv.conf /etc/headgate /var/lib/headgate /etc/wireguard
mkdir -p /etc/systemd/system "$LAB/$1"
hostname "$1"
echo "127.0.0.1 localhost $1" | cat - "$LAB/hosts" >/etc/hosts
echo "nameserver 203.0.114.2" >/etc/resolv.conf
cp "$LAB/authorities.pem" /etc/ssl/certs/ca-certificates.crt
echo ready

# The test process holds this lock until it ends, in whatever way. Without exec, this shell stays and reaps orphaned processes.
flock --shared "$LAB/lock" true
exit
