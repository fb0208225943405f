#!/usr/bin/env bash
# Prints a folder with a Debian system for arm64 (vmlinuz, initrd and disk), for scripts/test-arm64.sh. It has the dependencies of
# headgate's package, and is of the same release as this machine. It is built once, as root, and installs nothing on this machine.
#
# At each boot, the system unpacks the tar archive on its second disk into /job, runs /job/run, and turns itself off.
set -euo pipefail

packages=(
  '?essential' usr-is-merged mawk systemd-sysv dbus polkitd logrotate kmod iproute2 procps curl nftables
  nginx libnginx-mod-http-lua lua-resty-core lua-resty-lrucache lua-cjson
)

cache=${XDG_CACHE_HOME:-${HOME:-/var}/.cache}/headgate/arm64
folder=$cache/$(cat "$0" /etc/debian_version | sha256sum | cut -c1-8)
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ -d "$folder" ]; then
  echo "$folder"
  exit
fi

work=$(mktemp -d "$cache/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"
umask 022
mkdir -p apt/{lists,archives}/partial root/{usr/{bin,sbin,lib},packages,job} initrd/{bin,sbin,dev,proc,root} result
touch apt/status
apt=(
  -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o APT::Sandbox::User=root
  -o "Dir::State=$work/apt" -o "Dir::State::status=$work/apt/status" -o "Dir::Cache=$work/apt"
)
apt-get "${apt[@]}" update >&2
apt-get "${apt[@]}" --yes --no-install-recommends --download-only install "${packages[@]}" >&2
kernel=$(apt-cache "${apt[@]}" depends linux-image-cloud-arm64 | sed -n 's/^ *Depends: //p')
release=${kernel#linux-image-}
apt-get "${apt[@]}" download "$kernel" busybox-static >&2

# The packages' scripts cannot run on this machine. So their files are only extracted here, and the first boot installs them.
ln -s usr/{bin,sbin,lib} root/
mv apt/archives/*.deb root/packages/
for package in root/packages/*.deb linux-image-*.deb; do
  dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C root
done
depmod -b root "$release"
mv "root/boot/vmlinuz-$release" result/vmlinuz

install /dev/stdin root/first-boot <<'END'
#!/bin/sh
set -eu
export PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive
mount -t proc proc /proc
touch /var/lib/dpkg/status
ln -s mawk /usr/bin/awk
dpkg --force-depends,unsafe-io --install /packages/base-passwd_*.deb /packages/base-files_*.deb
dpkg --force-depends,unsafe-io --unpack /packages/*.deb
dpkg --force-unsafe-io --configure --pending
rm -r /packages
systemctl enable job.service
systemctl mask getty.target nginx.service
systemctl disable e2scrub_all.timer fstrim.timer logrotate.timer dpkg-db-backup.timer || true
echo 'the first boot has succeeded'
systemctl --force --force poweroff
END
cat >root/etc/systemd/system/job.service <<'END'
[Unit]
After=dbus.service
SuccessAction=poweroff
FailureAction=poweroff
[Service]
ExecStartPre=tar -xf /dev/vdb -C /job
ExecStart=/job/run
StandardOutput=tty
TTYPath=/dev/ttyAMA0
[Install]
WantedBy=multi-user.target
END
echo edge1 >root/etc/hostname

dpkg-deb --extract busybox-static_*.deb busybox
cp "$(find busybox -type f -name busybox -path '*/bin/*')" initrd/bin/
modprobe -d root -S "$release" --show-depends -a virtio_pci virtio_blk | awk '$1 == "insmod" { print $2 }' >modules
number=10
while read -r module; do
  xz --decompress --stdout --force "$module" >"initrd/$number.ko"
  number=$((number + 1))
done < <(awk '!seen[$0]++' modules)
install /dev/stdin initrd/init <<'END'
#!/bin/busybox sh
set -eu
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /bin
for module in /*.ko; do insmod "$module"; done
mount -t devtmpfs dev /dev
mount -t ext4 /dev/vda /root
mount --move /dev /root/dev
if [ -d /root/packages ]; then exec switch_root /root /first-boot; fi
exec switch_root /root /sbin/init
END
(cd initrd && find . | busybox cpio -o -H newc 2>/dev/null) >result/initrd
mkfs.ext4 -q -d root result/disk 2G >&2

echo 'debian-arm64: installing Debian under emulation, which takes some minutes' >&2
qemu-system-aarch64 -machine virt -cpu cortex-a72 -m 1024 -nodefaults -display none -no-reboot -serial file:console \
  -drive file=result/disk,format=raw,if=virtio,cache=unsafe -kernel result/vmlinuz -initrd result/initrd \
  -append 'console=ttyAMA0 quiet panic=-1 mitigations=off cryptomgr.notests'
if ! grep -q 'the first boot has succeeded' console; then
  tail -n 50 console >&2
  echo 'debian-arm64: the installation has failed' >&2
  exit 1
fi

rm -rf "${cache:?}"/????????
mv result "$folder"
echo "$folder"
