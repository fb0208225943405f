// Package nodes runs headgate on the nodes of a cluster, beside the real kubelet, containerd, kube-proxy and flannel with VXLAN.
package nodes

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/kubelab"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

var release = flag.String("kubernetes", "", "the release of Kubernetes, such as 1.34")

const (
	clusterIPURL = "http://10.96.0.80:8080/"
	serviceURL   = "http://" + serviceAddress + ":8080/"
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *release == "" {
		os.Exit(m.Run())
	}
	needs.OrSkipPackage(needs.Root(), kubelab.CheckCgroups(), needs.Programs("iptables", "nft"))
	if !netns.Inside() {
		if err := kubelab.Download(context.Background(), *release); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	os.Exit(product.Isolate(m.Run, product.Headgate, "testflannel"))
}

func TestHeadgateOnTheNodes(t *testing.T) {
	if *release == "" {
		t.Skip("it needs a complete cluster: make test-matrix and make test-nodes run it")
	}
	s := newSite(t)
	var cniChecks []func(*testing.T)
	for _, n := range s.nodes {
		cniChecks = append(cniChecks, n.watchCNI(t))
	}
	for _, stage := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"clients, nodes and pods are served", s.testServing},
		{"a host refuses the hostNetwork pods of its own node", s.testHostNetwork},
		{"there is no direct server return", s.testDirectReturn},
		{"a move ends forwarded connections", s.testPlannedMove},
		{"the owner is cut off", s.testFailover},
		{"the control plane gets no VIP", s.testControlPlaneVIP},
		{"headgate is removed", s.testRemoval},
	} {
		t.Run(stage.name, func(t *testing.T) {
			defer s.logStateIfFailed(t)
			stage.run(t)
			for _, assertUnchanged := range cniChecks {
				assertUnchanged(t)
			}
		})
	}
	t.Run("headgate starts before flannel", func(t *testing.T) {
		defer s.logStateIfFailed(t)
		s.testStartBeforeFlannel(t)
	})
}

func (s *site) logStateIfFailed(t *testing.T) {
	for _, n := range s.nodes {
		if t.Failed() {
			t.Log(n.Name, n.output("status"), n.output("reach"), n.output("vip", "status"), n.output("services"))
		}
	}
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// awaitPods waits for a series of requests without a failure that reaches the pod on each of these nodes. If dial is nil, the client on
// the LAN sends them. proxy replaces the URL's host as the address to connect to, unless it is "".
func awaitPods(t *testing.T, dial dialFunc, url, proxy string, nodes ...*node) {
	t.Helper()
	client := httpclient.Client{Dial: dial, HTTP: proxy, Timeout: 3 * time.Second}
	product.Eventually(t, func() error {
		missing := slices.Clone(nodes)
		for range 30 {
			response := client.Get(t.Context(), url)
			if err := response.Expect(http.StatusOK); err != nil {
				return fmt.Errorf("%s: %w", url, err)
			}
			missing = slices.DeleteFunc(missing, func(n *node) bool { return response.Body == n.Name+"\n" })
		}
		if len(missing) > 0 {
			return fmt.Errorf("%s does not lead to the pod on %s", url, missing[0].Name)
		}
		return nil
	})
}

func awaitBothAddresses(t *testing.T, dial dialFunc, nodes ...*node) {
	t.Helper()
	awaitPods(t, dial, "http://web.test/", ingressVIP, nodes...)
	awaitPods(t, dial, serviceURL, "", nodes...)
}

func (s *site) moveAddressesTo(t *testing.T, n *node) {
	t.Helper()
	for _, address := range []string{ingressVIP, serviceAddress} {
		n.mustRun(t, "vip", "move", address, n.Name)
		n.awaitAddress(t, address)
	}
}

func (s *site) testServing(t *testing.T) {
	for _, n := range s.nodes {
		n.startHeadgate()
	}
	for _, n := range s.nodes {
		awaitPods(t, nil, "http://web.test/", n.Address, s.nodes...)
	}
	awaitBothAddresses(t, nil, s.nodes...)
	for _, n := range s.nodes {
		n.mustRun(t, "status", "--wait")
		awaitBothAddresses(t, n.Host.Dial, s.nodes...)
		awaitPods(t, n.Host.Dial, clusterIPURL, "", s.nodes...)
	}
	for pod := range strings.FieldsSeq(s.cluster.Kubectl(t, "get pods --selector app=web -o name")) {
		for _, url := range []string{"http://" + ingressVIP + "/", serviceURL, clusterIPURL} {
			// So many requests almost surely reach every pod, including the one that sends them.
			const requests = 20
			got := s.cluster.Kubectl(t, "exec "+pod+" -- busybox wget -q -O- --header Host:web.test "+strings.Repeat(url+" ", requests))
			if strings.Count(got, "node") != requests {
				t.Errorf("%s gets %q from %s", pod, got, url)
			}
		}
	}
}

func (s *site) testHostNetwork(t *testing.T) {
	for i, want := range []int{http.StatusOK, http.StatusServiceUnavailable, http.StatusOK} {
		product.Must(t, httpclient.To(s.nodes[i].Address).Get(t.Context(), "http://agent.test/").Expect(want))
	}
}

func (s *site) testDirectReturn(t *testing.T) {
	s.cluster.Apply(t, `
apiVersion: v1
kind: Service
metadata: {name: local}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, loadBalancerIP: 10.77.0.51, externalTrafficPolicy: Local,
  selector: {app: web}, ports: [{port: 8080}]}`)
	awaitPods(t, nil, "http://10.77.0.51:8080/", "", s.nodes...)
	product.AwaitText(t, "is an edge host", func() string { return s.nodes[0].output("services", "default/local") })
}

// The pods see an address of the owner on flannel.1 or cni0 as the source, so their replies do not follow a move.
func (s *site) testPlannedMove(t *testing.T) {
	s.moveAddressesTo(t, s.nodes[1])
	awaitBothAddresses(t, nil, s.nodes...)
	connectionByNode := map[string]net.Conn{}
	product.Until(t, "there is a connection to each pod", func() bool {
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", serviceAddress+":9000")
		product.Must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		product.Must(t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
		name, err := bufio.NewReader(conn).ReadString('\n')
		product.Must(t, err)
		connectionByNode[strings.TrimSpace(name)] = conn
		return len(connectionByNode) == len(s.nodes)
	})
	time.Sleep(2 * time.Second) // a connection that has not been replicated yet would break for another reason
	s.moveAddressesTo(t, s.nodes[2])
	awaitBothAddresses(t, nil, s.nodes...)
	for name, conn := range connectionByNode {
		product.Must(t, conn.SetDeadline(time.Now().Add(3*time.Second)))
		_, err := conn.Write([]byte("?"))
		if err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
		if err == nil {
			t.Errorf("the connection to the pod on %s has survived; narrow that limit in docs/start/install.md", name)
		}
	}
}

func (s *site) testFailover(t *testing.T) {
	owner := s.nodes[2]
	s.moveAddressesTo(t, owner)
	kubelab.Shell(t, "ip link set "+owner.Name+" nomaster")
	awaitBothAddresses(t, nil, s.nodes[:2]...)
	kubelab.Shell(t, "ip link set "+owner.Name+" master "+kubelab.Bridge)
	awaitBothAddresses(t, nil, s.nodes...)
}

func (s *site) testControlPlaneVIP(t *testing.T) {
	n := s.nodes[0]
	original := product.Read(t, n.configPath())
	defer product.Replace(t, n.configPath(), original)
	product.Replace(t, n.configPath(), original+"  controlPlane: {address: 10.77.0.9, nodes: ["+n.Address+"]}\n")
	if out := n.output("check"); !strings.Contains(out, "cannot forward to themselves") {
		t.Errorf("the configuration is not refused: %s", out)
	}
}

func (s *site) testRemoval(t *testing.T) {
	for _, n := range s.nodes {
		n.removeHeadgate(t)
	}
	for _, n := range s.nodes {
		awaitPods(t, n.Host.Dial, clusterIPURL, "", s.nodes...)
		if forwarding := n.Host.Namespace.ReadSysctl(t, "net/ipv4/conf/eth0/forwarding"); forwarding != "1" {
			t.Errorf("%s no longer forwards the packets of its pods", n.Name)
		}
		left := n.shell(t, "ip address; nft list tables")
		if strings.Contains(left, "headgate") || strings.Contains(left, ingressVIP+"/") || strings.Contains(left, serviceAddress+"/") {
			t.Errorf("%s still has something of headgate:\n%s", n.Name, left)
		}
	}
}

// At boot, systemd starts headgate long before the kubelet has started the CNI's pod.
func (s *site) testStartBeforeFlannel(t *testing.T) {
	n := s.nodes[2]
	n.Stop("flannel", syscall.SIGKILL)
	n.shell(t, "ip link delete flannel.1")
	n.startHeadgate()
	t.Cleanup(func() { n.removeHeadgate(t) }) // nginx would outlive a daemon that is killed
	product.AwaitText(t, "whose routes belong to the CNI", func() string { return n.output("reach", "node1") })
	if added := n.shell(t, "ip route show proto 171; ip -brief link show type vxlan"); added != "" {
		t.Errorf("headgate has taken the place of the CNI:\n%s", added)
	}
	n.awaitAddress(t, ingressVIP)
	n.Run("flannel", n.flannel...)
	awaitBothAddresses(t, nil, s.nodes...)
	product.AwaitText(t, "flannel.1", func() string { return n.shell(t, "ip route show 10.244.1.0/24") })
	if device := n.shell(t, "ip -details link show flannel.1"); !strings.Contains(device, "local "+n.Address+" ") {
		t.Errorf("flannel has not chosen the node's own address:\n%s", device)
	}
}
