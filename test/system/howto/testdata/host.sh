#!/bin/bash
# An edge host on which the package has just been installed, and its network.
sysctl --quiet --load "$TESTDATA/../../../../systemd/headgate.sysctl"
ip link add eth0 type veth peer name eth0 netns outside
ip address add 192.0.2.11/24 dev eth0
ip address add 192.0.2.10/24 dev eth0
ip link set eth0 up
for last in 1 31 32 50 200; do
  ip -n outside address add "192.0.2.$last/24" dev eth0
done
ip -n outside link set eth0 up
ip route add default via 192.0.2.1

groupadd --force --system headgate
install -d -m 2755 -g headgate /etc/headgate
cp "$TESTDATA/../../../../packaging/headgate.yaml" /etc/headgate/

# These are the only settings that differ from the defaults. There is no systemd to run the proxy, and other tests share the CPU.
export HEADGATE_PROXY_MODE=managed
export HEADGATE_PROXY_WORKERPROCESSES=2
export HEADGATE_VIP_REALTIME=false

# kubectl is called often, and otherwise spends much of its short life collecting garbage.
export GOGC=800
