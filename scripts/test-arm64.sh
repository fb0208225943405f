#!/usr/bin/env bash
# Installs the arm64 package on a booted Debian in qemu, and asks its VIP for a page over HTTPS. The guest has no network device: the
# client is in a network namespace of the guest.
#
# This is also the only test that boots systemd on a kernel of its own, so it covers what a container cannot show: sysctls of a module after
# a reboot, and the kernel's OOM killer.
#
#   scripts/test-arm64.sh [DEB]   without a package, it builds one
set -euo pipefail

die() { printf 'test-arm64: %s\n' "$*" >&2; exit 1; }

vip=192.0.2.10
conntrack_max=1048576

make_network() {
  ip netns add client
  ip link add eth0 up type veth peer name eth0 netns client
  ip address add 192.0.2.11/24 dev eth0
  ip -n client address add 192.0.2.100/24 dev eth0
  ip -n client link set eth0 up
}

# Runs a command until it succeeds, for a minute of the guest's clock.
await() {
  local deadline=$((SECONDS + 60))
  until "$@"; do
    ((SECONDS < deadline)) || die "timed out: $*"
    sleep 1
  done
}

serves() {
  [ "$(ip netns exec client curl --silent --max-time 5 --cacert /job/shop.crt --resolve "shop.example.com:443:$vip" \
    --write-out ' over HTTP/%{http_version}' https://shop.example.com/)" = 'the shop is open over HTTP/2' ]
}

start_backend() {
  cat >/run/backend.conf <<'END'
pid /run/backend.pid;
events {}
http { access_log off; server { listen 8080; return 200 'the shop is open'; } }
END
  ip netns exec client nginx -c /run/backend.conf
}

install_package() {
  dpkg --install /job/headgate.deb
  mkdir /etc/headgate/manifests
  cp /job/shop.yaml /etc/headgate/manifests/
  cat >/etc/headgate/headgate.yaml <<END
manifests: [/etc/headgate/manifests]
proxy: {workerProcesses: 2}
vip: {interface: eth0, addresses: [$vip]}
END
  echo "net.netfilter.nf_conntrack_max = $conntrack_max" >/etc/sysctl.d/90-conntrack.conf
  systemctl enable --now headgate
}

workers() { pgrep --parent "$(</run/headgate/proxy/nginx.pid)" --full 'worker process'; }

has_two_workers_without() { [ "$(workers | grep -cvx "$1")" = 2 ]; }

kill_a_worker_for_lack_of_memory() {
  local master victim survivor
  master=$(</run/headgate/proxy/nginx.pid)
  { read -r victim && read -r survivor; } < <(workers)
  echo 1000 >"/proc/$victim/oom_score_adj"
  echo f >/proc/sysrq-trigger
  await has_two_workers_without "$victim"
  sleep 3 # gives systemd time to stop the unit, if it would
  [ "$(</run/headgate/proxy/nginx.pid)" = "$master" ] && workers | grep -qx "$survivor" ||
    die 'the death of one worker has ended other processes of nginx'
}

in_guest() {
  trap 'journalctl --no-pager --lines 60 --unit "headgate*"' EXIT
  local boot=first
  [ ! -e /usr/bin/headgate ] || boot=second
  if [ $boot = second ]; then
    [ "$(sysctl --values net.netfilter.nf_conntrack_max)" = $conntrack_max ] || die 'nf_conntrack_max was lost in the reboot'
  fi
  make_network
  start_backend
  [ $boot = second ] || install_package
  await serves
  await headgate status
  if [ $boot = second ]; then
    kill_a_worker_for_lack_of_memory
    serves || die 'the VIP does not serve after the death of a worker'
  fi
  trap - EXIT
  echo "ok    $(uname -m)  $(headgate --version)  $boot boot"
}

write_manifests() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=shop.example.com \
    -addext subjectAltName=DNS:shop.example.com -keyout shop.key -out shop.crt 2>/dev/null
  cat >shop.yaml <<END
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: headgate}, spec: {controller: headgate.io/ingress}}
---
apiVersion: v1
kind: Secret
metadata: {name: shop}
type: kubernetes.io/tls
data: {tls.crt: $(base64 -w0 shop.crt), tls.key: $(base64 -w0 shop.key)}
---
{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {ports: [{port: 80, targetPort: 8080}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: shop-1, labels: {kubernetes.io/service-name: shop}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [192.0.2.100]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  ingressClassName: headgate
  tls: [{hosts: [shop.example.com], secretName: shop}]
  rules: [{host: shop.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}}]
END
}

if [ "$0" = /job/run ]; then
  in_guest
  exit
fi

repository=$(cd "$(dirname "$0")/.." && pwd)
system=$("$repository/scripts/debian-arm64.sh")
if [ $# -eq 0 ]; then
  ARCHES=arm64 PACKAGERS=deb "$repository/packaging/build.sh"
  set -- "$repository/dist/headgate_$("$repository/packaging/version.sh")_arm64.deb"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/job"
cp "$1" "$work/job/headgate.deb"
cp "$0" "$work/job/run"
cd "$work"
(cd job && write_manifests)
tar -cf job.tar -C job .
cp --sparse=always "$system/disk" disk

# The guest's clock counts its instructions, so the slow emulation makes no watchdog and no timeout expire. It starts an hour ahead,
# because it falls behind the clock with which the certificate was made.
for boot in first second; do
  timeout 1h qemu-system-aarch64 -machine virt -cpu cortex-a72 -icount shift=0 -m 1024 -nodefaults -display none -no-reboot \
    -rtc "base=$(date -u -d '1 hour' +%FT%T),clock=vm" -serial file:console -drive file=disk,format=raw,if=virtio,cache=unsafe \
    -drive file=job.tar,format=raw,if=virtio,readonly=on -kernel "$system/vmlinuz" -initrd "$system/initrd" \
    -append 'console=ttyAMA0 quiet panic=-1 mitigations=off cryptomgr.notests'
  if ! grep -a "^ok .* $boot boot" console; then
    cat console >&2
    die "the $boot boot has failed"
  fi
done
