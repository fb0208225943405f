#!/bin/bash
# Usage: isolate.sh SCRATCH COMMAND...
# This is the first process of new namespaces. It gives the command private copies of the folders that a page may change.
set -eu
if [ $$ != 1 ]; then
  echo "isolate.sh must be started by unshare" >&2
  exit 1
fi
export HOWTO_SCRATCH=$1
shift

umask 022
mount -t tmpfs -o mode=755 tmpfs "$HOWTO_SCRATCH"
mkdir -p "$HOWTO_SCRATCH"/{bin,tmp,home/.kube}
touch "$HOWTO_SCRATCH/variables"
export TMPDIR=$HOWTO_SCRATCH/tmp
for folder in /etc /var/lib; do
  layer=$HOWTO_SCRATCH/layers$folder
  mkdir -p "$layer"/{upper,work}
  mount -t overlay -o "lowerdir=$folder,upperdir=$layer/upper,workdir=$layer/work" overlay "$folder"
done
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o mode=755 tmpfs /var/log
mount -t sysfs sysfs /sys

rm -rf /etc/hosts /etc/resolv.conf /etc/headgate /var/lib/headgate
hostname edge1
echo "127.0.0.1 localhost edge1" >/etc/hosts
echo "nameserver 127.0.0.1" >/etc/resolv.conf
ip link set lo up
ip route add local 10.244.0.0/16 dev lo

# Without exec, this shell stays and reaps orphaned processes.
"$@"
