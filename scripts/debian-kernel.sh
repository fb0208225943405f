#!/usr/bin/env bash
# Prints a folder with a kernel of Debian (vmlinuz) and its first file system (initrd), for scripts/on-kernel.sh. The packages
# are downloaded and unpacked once. They are not installed, so this machine boots as before.
#
#   scripts/debian-kernel.sh 6.12   the newest build of that series that apt offers
#   scripts/debian-kernel.sh        the same for the oldest series: the one that this release of Debian came with
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
series=${1:-}

die() { printf 'debian-kernel: %s\n' "$*" >&2; exit 1; }

offered() {
  apt-cache pkgnames linux-image- | sed -nE 's/^linux-image-([0-9.]+(-[0-9]+|\+deb[0-9]+(\+[0-9]+)?)-amd64)$/\1/p' | sort -V
}

[ "$(dpkg --print-architecture)" = amd64 ] || die "the tests under Debian's kernels run only on amd64"
releases=$(offered)
if [ -z "$releases" ]; then # as in a container image, which comes without package lists
  apt-get -qq -o DPkg::Lock::Timeout=300 update >&2
  releases=$(offered)
fi
[ -n "$series" ] || series=$(sed -n 1p <<<"$releases" | cut -d. -f1,2)
release=$(awk -v prefix="$series." 'index($0, prefix) == 1 { newest = $0 } END { print newest }' <<<"$releases")
[ -n "$release" ] || die "apt offers no kernel of the series '$series': write one of $(cut -d. -f1,2 <<<"$releases" | uniq | xargs)"

cache=${XDG_CACHE_HOME:-${HOME:-/var}/.cache}/headgate/kernels
folder=$cache/$release-$(cat "$0" "$here/kernel-init.sh" | sha256sum | cut -c1-8)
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
apt-get -qq -o APT::Sandbox::User="$(id -un)" download "linux-image-$release" busybox-static >&2
for package in *.deb; do
  dpkg-deb --extract "$package" packages
done

# The guest has the modules of networking, and those that mount this machine's files. It loads them on demand, as a real host does.
modules=$work/root/lib/modules/$release
mkdir -p "$modules" root/{bin,sbin} result
(
  cd "$(find packages -type d -path "*/modules/$release")"
  find kernel -type f -regextype posix-extended \
    -regex 'kernel/(net/(netfilter|ipv4|ipv6|bridge|802|8021q|llc|sched|9p)|fs/(9p|netfs|fscache|overlayfs)|drivers/virtio)/.*|.*/(veth|tun|vxlan|macvlan|dummy|bonding|tls|libcrc32c|crc32c_generic)\.ko.*' \
    -exec cp --parents --target-directory "$modules" {} +
)
cp "$(find packages -type f -name busybox -path '*/bin/*')" root/bin/
ln -s ../bin/busybox root/sbin/modprobe
install "$here/kernel-init.sh" root/init
find "$modules" -name '*.xz' -exec root/bin/busybox unxz {} +
root/bin/busybox depmod -b root "$release"
(cd root && find . | bin/busybox cpio -o -H newc 2>/dev/null) >result/initrd
cp "packages/boot/vmlinuz-$release" result/vmlinuz

rm -rf "${cache:?}/$series".*
mv result "$folder"
echo "$folder"
