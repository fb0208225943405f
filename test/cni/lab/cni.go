package lab

import (
	"fmt"
	"net/netip"

	"headgate/gateway/snapshot"
	"headgate/test/netns"
)

// CNI is the network plugin of a cluster.
type CNI string

// Flannel is real. The others are emulated, with plain routes between the nodes instead of tunnels.
const (
	FlannelHostGW CNI = "host-gw"
	FlannelVXLAN  CNI = "vxlan"
	Calico        CNI = "calico"
	Cilium        CNI = "cilium"
	KubeRouter    CNI = "kube-router"
)

// PodNetworkIPv6 holds the IPv6 addresses of all pods.
const PodNetworkIPv6 = "fd00:244::/48"

// PodNetwork holds the IPv4 addresses of all pods.
func (l *Lab) PodNetwork() string {
	return netip.PrefixFrom(l.blocks(0)[0].Addr(), 16).String()
}

// podCIDRs is what the controller manager writes into a Node, whether or not the CNI uses it.
func (l *Lab) podCIDRs(number int) []netip.Prefix {
	cidrs := []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/24", number))}
	if l.config.DualStack {
		cidrs = append(cidrs, netip.MustParsePrefix(fmt.Sprintf("fd00:244:0:%d::/64", number)))
	}
	return cidrs
}

// blocks is what the CNI uses.
func (l *Lab) blocks(number int) []netip.Prefix {
	switch l.config.CNI {
	case Calico:
		return []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("192.168.%d.0/26", number))}
	case Cilium:
		return []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.0.%d.0/24", number))}
	default:
		return l.podCIDRs(number)
	}
}

func (l *Lab) installCNI() {
	if kind, custom := snapshot.KindNamed(map[CNI]string{Calico: "BlockAffinity", Cilium: "CiliumNode"}[l.config.CNI]); custom {
		l.API.Install(l.t, kind)
	}
}

func (n *Node) startCNI(block int) {
	l := n.lab
	n.Blocks = l.blocks(block)
	n.Shell("ip link add cni0 address 02:00:00:00:00:01 type bridge; ip link set cni0 up")
	for _, b := range n.Blocks {
		if l.config.CNI == Calico {
			n.Shell("ip route replace blackhole %s proto 80", b)
		} else {
			n.Namespace.AddAddress(l.t, "cni0", netip.PrefixFrom(b.Addr().Next(), b.Bits()))
		}
	}
	if l.config.CNI == FlannelHostGW || l.config.CNI == FlannelVXLAN {
		n.startFlannel()
		return
	}
	l.API.Apply(l.t, n.cniObjects())
	n.Shell(`nft 'add table ip cni; add chain ip cni out { type nat hook postrouting priority 99; }; add rule ip cni out ip saddr %[1]s ip daddr != %[1]s masquerade'`, l.PodNetwork())
	for _, other := range l.Nodes {
		if len(other.Blocks) > 0 {
			other.announce(other.Blocks[0])
		}
	}
}

func (n *Node) stopCNI() {
	n.lab.API.Delete(n.lab.t, n.cniObjects())
	n.Shell("ip link del cni0; ip route flush proto 80")
	if n.lab.config.CNI == FlannelVXLAN {
		n.Shell("ip link del flannel.1") // as a reboot does: it comes back with another MAC address
	}
	n.Blocks = nil
}

func (n *Node) startFlannel() {
	l := n.lab
	ipv6 := ""
	if l.config.DualStack {
		ipv6 = fmt.Sprintf(`, "EnableIPv6": true, "IPv6Network": %q`, PodNetworkIPv6)
	}
	config := l.write(n.Name+"-flannel.json", fmt.Sprintf(`{"Network": %q, "EnableNFTables": %t, "Backend": {"Type": %q}%s}`,
		l.PodNetwork(), !l.config.IPTables, l.config.CNI, ipv6))
	n.daemons = append(n.daemons, n.start("flannel", "env", "NODE_NAME="+n.Name, l.binary("testflannel"), l.API.KubeconfigPath, config))
}

// cniObjects is what an emulated CNI writes to the API about a node.
func (n *Node) cniObjects() string {
	switch n.lab.config.CNI {
	case Calico:
		return fmt.Sprintf(`
apiVersion: crd.projectcalico.org/v1
kind: BlockAffinity
metadata: {name: %[1]s-block}
spec: {node: %[1]s, cidr: %[2]s, state: confirmed, deleted: "false", type: host}`, n.Name, n.Blocks[0])
	case Cilium:
		return fmt.Sprintf(`
apiVersion: cilium.io/v2
kind: CiliumNode
metadata: {name: %s}
spec:
  addresses: [{type: InternalIP, ip: %s}, {type: CiliumInternalIP, ip: %s}]
  ipam: {podCIDRs: [%s], pools: {}}`, n.Name, n.IPv4, n.Blocks[0].Addr().Next(), n.Blocks[0])
	default:
		return ""
	}
}

// announce gives the other nodes a route through this one, as BGP would.
func (n *Node) announce(to netip.Prefix) {
	for _, other := range n.lab.Nodes {
		if other != n {
			other.Shell("ip route replace %s via %s proto 80", to, n.IPv4)
		}
	}
}

// connect wires a pod to its node.
func (n *Node) connect(p *Pod) {
	t := n.lab.t
	netns.Veth(t, netns.End{Namespace: p.Namespace, Interface: "eth0"}, netns.End{Namespace: n.Namespace, Interface: p.Name})
	if n.lab.config.CNI != Calico {
		n.Shell("ip link set %s master cni0", p.Name)
		for i, address := range p.addresses() {
			p.Shell("ip addr add %s/%d dev eth0; ip route add default via %s", address, n.Blocks[i].Bits(), n.Blocks[i].Addr().Next())
		}
		return
	}
	n.Namespace.Sysctl(t, "net/ipv4/conf/"+p.Name+"/proxy_arp", "1")
	n.Namespace.Sysctl(t, "net/ipv4/neigh/"+p.Name+"/proxy_delay", "0")
	n.Shell("ip route replace %s dev %s scope link", p.IPv4, p.Name)
	p.Shell("ip addr add %s/32 dev eth0; ip route add 169.254.1.1 dev eth0 scope link; ip route add default via 169.254.1.1", p.IPv4)
	if !n.Blocks[0].Contains(p.IPv4) {
		n.announce(netip.PrefixFrom(p.IPv4, 32))
	}
}
