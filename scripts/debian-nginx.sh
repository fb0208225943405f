#!/usr/bin/env bash
# Unpacks the nginx of another Debian release, with its Lua module and its libraries, and prints the path of the binary.
# Nothing is installed on this machine. Run it as root, for example: scripts/debian-nginx.sh trixie
set -euo pipefail
umask 022

suite=${1:?name a Debian release, such as trixie or unstable}
# The tree is not in ~/.cache, because nginx's workers run as another user and must be able to read it.
tree=/var/cache/headgate-tests/nginx-$suite

mkdir -p "${tree%/*}"
exec 9>"$tree.lock"
flock 9

# Debian unstable changes every day, so it is always downloaded again.
if [ ! -d "$tree" ] || [ "$suite" = unstable ]; then
  rm -rf --one-file-system "$tree" "$tree.new"
  # mmdebstrap ignores this machine's apt configuration, which may allow for a mirror whose index is older than a week.
  check_age=true
  eval "$(apt-config shell check_age Acquire::Check-Valid-Until/b)"
  unshare --mount mmdebstrap --quiet --variant=extract --aptopt="Acquire::Check-Valid-Until \"$check_age\"" \
    --include=nginx,libnginx-mod-http-lua,lua-cjson "$suite" "$tree.new" >&2
  # The binary must use the C library and the OpenSSL of its own release. A wrapper script would not do, because nginx executes
  # itself during an upgrade. Unlike RUNPATH, RPATH also applies to the modules that nginx loads.
  loader=$tree/$(cd "$tree.new" && echo usr/lib/*/ld-linux*)
  patchelf --set-interpreter "$loader" --force-rpath --set-rpath "${loader%/*}" "$tree.new/usr/sbin/nginx"
  mv "$tree.new" "$tree"
fi
echo "$tree/usr/sbin/nginx"
