package cnilab

import (
	"fmt"
	"net/netip"
)

// ciliumMAC is the MAC address of all devices between a node and its datapath namespace. Sharing it lets them work without ARP.
const ciliumMAC = "02:00:00:00:00:02"

// startCilium emulates Cilium on a node, with its defaults: VXLAN, kube-proxy, and masquerading by iptables.
// See pkg/datapath and bpf/bpf_lxc.c in Cilium's source.
//
// An extra network namespace, the "datapath", does the work of Cilium's BPF programs. The node's routes and netfilter then see the same
// as with real Cilium: all pods are behind cilium_host, their outgoing packets arrive on an lxc device, and tunnel traffic is invisible.
func (n *Node) startCilium() {
	l := n.lab
	l.API.Apply(l.t, fmt.Sprintf(`
apiVersion: cilium.io/v2
kind: CiliumNode
metadata: {name: %s}
spec:
  addresses: [{type: InternalIP, ip: %s}, {type: CiliumInternalIP, ip: %s}]
  ipam: {podCIDRs: [%s], pools: {}}`, n.Name, n.IPv4, n.InnerAddress(), n.Blocks[0]))

	n.datapath = l.newHost(n.Name + "-datapath")
	n.datapath.enableForwarding()
	n.addVeth("cilium_host", n.datapath, "cilium_net")
	n.addVeth("lxc0", n.datapath, "stack")
	n.Namespace.Sysctl(l.t, "net/ipv4/conf/lxc0/rp_filter", "0")
	// Create the VXLAN device on the node and then move it, because its UDP socket stays in the namespace where it was created.
	n.Shell("ip link add cilium_vxlan address %s type vxlan external dstport 8472", n.tunnelMAC())
	n.Namespace.Move(l.t, "cilium_vxlan", n.datapath.Namespace)
	n.Shell(`for device in cilium_host lxc0; do ip link set $device address %[1]s arp off; done
ip addr add %[2]s/32 dev cilium_host
ip route add %[2]s dev cilium_host scope link
ip route add %[3]s via %[2]s dev cilium_host src %[2]s`, ciliumMAC, n.InnerAddress(), n.Blocks[0])
	n.datapath.Shell(`for device in cilium_net stack; do ip link set $device address %s arp off; done
ip link set cilium_vxlan up
ip route add %s dev cilium_net
ip route add blackhole %s
ip route add default dev stack`, ciliumMAC, n.InnerAddress(), n.Blocks[0])
	n.addRules(`
*filter
-A FORWARD -o cilium_host -j ACCEPT
-A FORWARD -i cilium_host -j ACCEPT
-A FORWARD -i lxc+ -j ACCEPT
COMMIT
*nat
-A POSTROUTING -s %[1]s ! -d %[1]s ! -o cilium_+ -j MASQUERADE
-A POSTROUTING ! -s %[1]s ! -d %[1]s -o cilium_host -j SNAT --to-source %[2]s
COMMIT`, n.Blocks[0], n.InnerAddress())
}

// tunnelAsCilium routes the prefix through the VXLAN tunnel to another node. The VNI 2 is Cilium's security identity "world".
func (n *Node) tunnelAsCilium(other *Node, to netip.Prefix) {
	n.Shell("ip route replace %s via %s dev cilium_host src %[2]s mtu 1450", to, n.InnerAddress())
	n.datapath.Shell(`ip neigh replace %[1]s lladdr %[2]s dev cilium_vxlan nud permanent
ip route replace %[3]s encap ip id 2 dst %[4]s via %[1]s dev cilium_vxlan onlink`, other.InnerAddress(), other.tunnelMAC(), to, other.IPv4)
}

func (n *Node) connectToCilium(p *Pod) { n.datapath.connectRouted(p, p.Name, n.InnerAddress()) }
