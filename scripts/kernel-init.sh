#!/bin/busybox sh
# shellcheck shell=dash
# The first process in the guest of scripts/on-kernel.sh. It runs /job/command on a copy-on-write view of the machine's files,
# leaves the exit status in /job/status, and turns the guest off. If it fails, the kernel panics and qemu ends.
set -eu
/bin/busybox mkdir -p /proc /machine /changes /job /guest
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /bin

hostname guest
modprobe -qa virtio_pci crc32c_generic || true # newer kernels have them built in; conntrack needs the second
modprobe -a 9pnet_virtio 9p overlay
mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000,cache=loose,ro machine /machine
mount -t 9p -o trans=virtio,version=9p2000.L job /job
mount -t tmpfs changes /changes
mkdir /changes/upper /changes/work
mount -t overlay -o lowerdir=/machine,upperdir=/changes/upper,workdir=/changes/work root /guest
mount -t proc proc /guest/proc
mount -t sysfs sys /guest/sys
mount -t devtmpfs dev /guest/dev
mount -t cgroup2 cgroup /guest/sys/fs/cgroup
mkdir /guest/dev/pts
mount -t devpts pts /guest/dev/pts
mount -t tmpfs run /guest/run
mkdir -m 1777 /guest/run/tmp
ln -s /proc/self/fd /guest/dev/fd
ip link set lo up

# Debian 12 has the module, and Docker loads it. The tests of bridges need it.
modprobe br_netfilter
modprobe -a tun ip_tables ip6_tables # iptables-legacy cannot load its modules after the change of root

status=0
chroot /guest /bin/bash -c "$(cat /job/command)" </guest/dev/null >/job/output 2>&1 || status=$?
echo "$status" >/job/status
poweroff -f
