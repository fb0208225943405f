package cnilab

// startKubeRouter follows pkg/controllers of kube-router 2.11, beside kube-proxy. Its tunnel is only for nodes of other networks.
func (n *Node) startKubeRouter() {
	n.addBridge()
	n.addRules(`
*filter
-A FORWARD -s %[3]s -m conntrack --ctstate INVALID -j DROP
-A FORWARD -d %[3]s -m conntrack --ctstate INVALID -j DROP
-A FORWARD -i cni0 -j ACCEPT
-A FORWARD -o cni0 -j ACCEPT
-A FORWARD -o eth0 -j ACCEPT
COMMIT
*nat
-A POSTROUTING -s %[2]s -d %[1]s -j RETURN
-A POSTROUTING -s %[2]s ! -d %[2]s -j MASQUERADE --random-fully
COMMIT`, nodeAddresses, n.lab.PodNetwork(), n.Blocks[0])
}

// DenyIngress enforces a NetworkPolicy without rules for the node's pods, as kube-router does. k3s runs the same code beside flannel.
func (n *Node) DenyIngress() {
	n.Shell(`iptables -N policy
iptables -A policy -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
iptables -A policy -j REJECT
iptables -I FORWARD -d %s -j policy`, n.Blocks[0])
}

// AllowIngress adds an ipBlock for a host to that policy.
func (n *Node) AllowIngress(from *Host) { n.Shell("iptables -I policy -s %s -j ACCEPT", from.IPv4) }
