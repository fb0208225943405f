package boot

import (
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/netns"
)

// The addresses of a simulated Kubernetes node and its pod. As in most clusters, the default router has no route to the pod's network,
// so headgate-vip must install a route on the edge host.
const (
	nodeAddress = "10.77.0.3"
	podCIDR     = "10.244.1.0/24"
	podAddress  = "10.244.1.5"
)

// moveBackendToNode puts the test backend behind a simulated node, so that hosts can reach it only with a route through that node.
// The node is a network namespace, in which a listener on the pod's address relays connections to the backend.
func moveBackendToNode(t *testing.T, cluster *apiserver.Cluster) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	node := netns.New(t)
	testNamespace, err := os.Open("/proc/thread-self/ns/net")
	must(err)
	defer func() { _ = testNamespace.Close() }()
	// Connect the node to the lab's bridge with a veth pair: eth0 in the node, and node1 in the test's own network namespace.
	veth := netlink.NewVeth(netlink.LinkAttrs{Name: "eth0"})
	veth.PeerName, veth.PeerNamespace = "node1", netlink.NsFd(testNamespace.Fd())
	must(node.Netlink().LinkAdd(veth))
	must(shell(t.Context(), "", `ip link set node1 master "$1" up`, bridge))
	node.Up(t, "eth0")
	node.AddAddress(t, "eth0", netip.MustParsePrefix(nodeAddress+"/24"))
	node.AddAddress(t, "lo", netip.MustParsePrefix(podAddress+"/32"))
	var pod net.Listener
	must(node.Do(func() (err error) { pod, err = net.Listen("tcp", podAddress+":8080"); return err }))
	relayAll(t, pod, backendAddress+":8080")

	_, err = cluster.Client.CoreV1().Nodes().Create(t.Context(), &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "node1"},
		Spec:       corev1.NodeSpec{PodCIDR: podCIDR},
		Status: corev1.NodeStatus{
			Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddress}},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}},
		},
	}, metav1.CreateOptions{})
	must(err)
	// Point the Service's endpoint at the pod on that node.
	cluster.Apply(t, strings.Replace(shopManifests, "["+backendAddress+"]", "["+podAddress+"], nodeName: node1", 1))
}

// podRoutes returns the routes that headgate has installed. It marks them with the routing protocol number 171.
func (h *host) podRoutes(t *testing.T) string {
	t.Helper()
	return strings.TrimSpace(h.mustRun(t, "ip route show proto 171"))
}

// awaitRoute waits until the route to the node's pods is headgate's only route. A hostLifecycle is one booted edge host with headgate's
// package installed, and with l.address on its interface host0. Its methods mustRun and mustFail run a shell script there.
func (l *hostLifecycle) awaitRoute(t *testing.T) {
	t.Helper()
	want := podCIDR + " via " + nodeAddress + " dev host0 src " + l.address + " metric 4096" // headgate's fixed metric
	eventually(t, bootTimeout, "the route "+want, func() bool { return l.podRoutes(t) == want })
}

// testPodRoutes checks that the route to the pods survives restarts of headgate-vip, and is restored when another program removes it.
func (l *hostLifecycle) testPodRoutes(t *testing.T) {
	l.awaitRoute(t)
	if out := l.mustRun(t, "headgate vip status"); !strings.Contains(out, "1 to pods installed") {
		t.Errorf("headgate vip status:\n%s", out)
	}
	// headgate-vip runs without virtual IPs here. If the configuration has one, the status must ask for a restart.
	if out := l.mustFail(t, "headgate vip status --set vip.interface=host0 --set vip.addresses="+sharedAddress); !strings.Contains(out,
		"restart headgate-vip") {
		t.Errorf("headgate vip status after a VIP was added:\n%s", out)
	}
	// There is no virtual IP to drain, and the routes must not be cleaned up while the process runs.
	l.mustFail(t, "headgate drain")
	l.mustFail(t, "headgate vip cleanup --routes")
	for _, script := range []string{
		"systemctl restart headgate-vip",
		"systemctl kill --signal=KILL --kill-who=main headgate-vip",
		"systemctl stop headgate-vip && systemctl restart headgate",
	} {
		assertNoLossDuring(t, l.address, script, func() {
			pid := l.mainPID(t, "headgate-vip")
			l.mustRun(t, script)
			l.awaitRestart(t, "headgate-vip", pid)
			l.awaitReady(t)
		})
	}
	// Now let other programs disturb the route. headgate-vip must restore it each time.
	assertNoLossDuring(t, l.address, "restart of networkd", func() { l.mustRun(t, "systemctl restart systemd-networkd") })
	for _, script := range []string{
		"networkctl reconfigure host0", "networkctl down host0 && networkctl up host0", "ip route flush proto 171",
	} {
		l.mustRun(t, script)
		l.awaitRoute(t)
		awaitServing(t, l.address, bootTimeout)
	}
	l.awaitReady(t)
}

// testVXLANInSandbox checks that the systemd sandbox of headgate-vip allows creating a VXLAN device. It stops the daemon, and sends a
// tunnel route to headgate-vip's socket as the daemon would. It then starts the daemon again. The daemon does not want that route, so
// headgate-vip must remove the device.
func (l *hostLifecycle) testVXLANInSandbox(t *testing.T) {
	l.mustRun(t, "systemctl stop headgate")
	route := `{"route":{"to":"10.244.2.0/24","via":"10.78.0.12","interface":"host0","source":"` + l.address +
		`","tunnel":{"vni":1,"port":8472,"mac":"02:00:00:00:00:12"}}}`
	// The request replaces all routes, so send the stored ones along with the new one.
	response := l.mustRun(t, "echo '"+route+"' | cat - /var/lib/headgate/routes.jsonl | "+
		"curl -fsS -X PUT --data-binary @- --unix-socket /run/headgate/vip/vip.sock http://headgate/v1/routes")
	if !strings.Contains(l.podRoutes(t), "dev hgvx") { // the name prefix of headgate's VXLAN devices
		t.Errorf("no route through a tunnel:\n%s", response)
	}
	config := l.read(t, configFile)
	l.write(t, configFile, config+"\nreach: {drain: 1s}\n") // otherwise a stale route stays for a minute
	l.mustRun(t, "systemctl start headgate")
	eventually(t, bootTimeout, "the stale tunnel to go", func() bool { return l.mustRun(t, "ip link show type vxlan") == "" })
	l.awaitRoute(t)
	l.write(t, configFile, config)
	l.mustRun(t, "systemctl reload headgate")
	l.awaitReady(t)
}
