package cnilab

import "fmt"

// startFlannel creates the node's pod bridge, and runs the real flannel daemon on it.
func (n *Node) startFlannel() {
	l := n.lab
	n.addBridge()
	ipv6 := ""
	if l.config.DualStack {
		ipv6 = fmt.Sprintf(`, "EnableIPv6": true, "IPv6Network": %q`, PodNetworkIPv6)
	}
	config := l.writeFile(n.Name+"-flannel.json", fmt.Sprintf(`{"Network": %q, "EnableNFTables": %t, "Backend": {"Type": %q, "Port": %d}%s}`,
		l.PodNetwork(), !l.config.IPTables, l.config.CNI, l.config.VXLANPort, ipv6))
	n.daemons = append(n.daemons, n.start("flannel", "env", "NODE_NAME="+n.Name, l.binary("testflannel"), l.API.KubeconfigPath, config))
}

// stopFlannel removes flannel's devices from a node whose daemons have been stopped.
func (n *Node) stopFlannel() {
	n.Shell("ip link del cni0")
	if n.lab.config.CNI == FlannelVXLAN {
		n.Shell("ip link del flannel.1") // as in a reboot, so the device returns with a new MAC address
	}
	n.Blocks = nil
}
