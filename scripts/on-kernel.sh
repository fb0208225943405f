#!/usr/bin/env bash
# Runs a command under another kernel, in qemu, and exits with its status. The guest has no network device. It sees this machine's
# files, and what it writes is lost.
#
#   scripts/go-env.sh go test -exec "$PWD/scripts/on-kernel.sh $(scripts/debian-kernel.sh 6.12)" ./vip/nat
#
# The guest's clock counts its instructions, one a nanosecond, and follows the real clock only while the guest is idle. So the slow
# emulation makes no test and no heartbeat late.
set -euo pipefail

die() { printf 'on-kernel: %s\n' "$*" >&2; exit 1; }

[ $# -ge 2 ] && [ -f "$1/vmlinuz" ] || die "write the folder that scripts/debian-kernel.sh prints, and then a command"
kernel=$1
shift

job=$(mktemp -d)
trap 'rm -rf "$job"' EXIT
{
  for name in PATH CI "${!HEADGATE_@}"; do
    [ -z "${!name:-}" ] || printf 'export %s=%q\n' "$name" "${!name}"
  done
  printf 'cd %q && TMPDIR=/run/tmp exec' "$PWD"
  printf ' %q' "$@"
} >"$job/command"
touch "$job/output"

qemu-system-x86_64 -accel tcg -icount shift=0 -cpu max,la57=off -m 1536 -nodefaults -display none -no-reboot -serial "file:$job/console" \
  -virtfs local,mount_tag=machine,path=/,security_model=none,readonly=on,multidevs=remap \
  -virtfs "local,mount_tag=job,path=$job,security_model=none" \
  -kernel "$kernel/vmlinuz" -initrd "$kernel/initrd" -append 'console=ttyS0 quiet panic=-1 oops=panic mitigations=off cryptomgr.notests' &
guest=$!
trap 'kill "$guest"' INT TERM QUIT
tail --follow --lines +1 --sleep-interval 0.2 --pid "$guest" "$job/output" &
wait

if [ ! -s "$job/status" ]; then
  cat "$job/console" >&2
  die "the guest ended before the command did"
fi
exit "$(cat "$job/status")"
