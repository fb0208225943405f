package conditions

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/internal/health"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

const nodeManifest = `{apiVersion: v1, kind: Node, metadata: {name: node1}, spec: {podCIDR: 10.245.1.0/24},
  status: {addresses: [{type: InternalIP, address: 198.51.100.2}], conditions: [{type: Ready, status: "True"}]}}`

// startNode connects a node to the test's network. Each address of its pod network answers on port 8080.
func startNode(t *testing.T) *netns.Namespace {
	needs.OrSkip(t, netns.Isolated(), needs.Programs("nft"))
	node := netns.New(t)
	// A process ID would mean the namespace of the main thread, which may be the very thread that enters the node.
	own, err := os.Open("/proc/thread-self/ns/net")
	product.Must(t, err)
	defer own.Close()
	_, err = node.Shell(fmt.Sprintf(`ip link add eth0 type veth peer name node1 netns /proc/%d/fd/%d
		ip address add 198.51.100.2/24 dev eth0; ip link set eth0 up; ip route add local 10.245.1.0/24 dev lo`, os.Getpid(), own.Fd()))
	product.Must(t, err)
	product.Must(t, exec.Command("sh", "-ec",
		"ip address add 198.51.100.1/24 dev node1; ip link set node1 up; ip route add 10.245.1.0/24 via 198.51.100.2").Run())
	var listener net.Listener
	product.Must(t, node.Do(func() (err error) {
		listener, err = net.Listen("tcp4", ":8080")
		return err
	}))
	server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return node
}

// sendRequests sends requests at random times until the test ends. Like real clients, it does not slow down when the responses do.
func sendRequests(t *testing.T, g *product.Gateway, random *rand.Rand, hosts []string, perSecond float64) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for t.Context().Err() == nil {
			time.Sleep(time.Duration(random.ExpFloat64() / perSecond * float64(time.Second))) // the gaps of a Poisson process
			url := "http://" + hosts[random.IntN(len(hosts))] + ".test/"
			running.Go(func() { g.HTTPClient().Get(t.Context(), url) })
		}
	})
}

// The Services are busy, so most requests reuse a connection, on which TCP repairs the loss without a retry.
func TestPacketLossSuggestsADrain_Integration(t *testing.T) {
	t.Parallel()
	node := startNode(t)
	g := startGateway(t, "")
	g.Write("node.yaml", nodeManifest)
	names := []string{"a", "b", "c", "d"}
	for i, name := range names {
		service := product.Service{Name: name}.At(fmt.Sprintf("10.245.1.%d:8080", 10+i), fmt.Sprintf("10.245.1.%d:8080", 20+i))
		g.Write(name+".yaml", strings.ReplaceAll(service, "{addresses:", "{nodeName: node1, addresses:"),
			strings.Replace(ingress(name, ""), "name: web", "name: "+name, 1))
	}
	g.Settle(t)
	sendRequests(t, g, seed.Rand(t), names, 240)
	awaitCondition := func(want bool) {
		t.Helper()
		// The condition takes over a minute, which is longer than the usual waits.
		product.Must(t, product.Poll(4*time.Minute, func() error {
			if conditions := g.Status(t).Conditions; conditions.Has(health.ManyRetries) != want {
				return fmt.Errorf("want ManyRetries %t, got %v", want, conditions)
			}
			return nil
		}))
	}

	_, err := node.Shell(`nft 'table ip loss { chain input { type filter hook input priority 0; numgen random mod 4 == 0 drop; }; }'`)
	product.Must(t, err)
	awaitCondition(true)
	mustContain(t, g.Output("status"), "of 4 Services in use", "headgate drain")

	_, err = node.Shell("nft delete table ip loss")
	product.Must(t, err)
	awaitCondition(false)
}
