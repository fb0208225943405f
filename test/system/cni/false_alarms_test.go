package cni

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/cnilab"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func TestAPausedNodeLosesOnlyRequestsThatCanGoElsewhere(t *testing.T) {
	lab := newLab(t, cnilab.Config{CNI: cnilab.Cilium})
	node := lab.Nodes[2]
	onlyPod := node.AddPod()
	exposePods(t, lab, "single", []*cnilab.Pod{onlyPod})
	exposePods(t, lab, "healthy", []*cnilab.Pod{lab.Nodes[0].AddPod()})
	for host, annotation := range map[string]string{
		"login": `auth-url: "http://login.default.svc.cluster.local/"`, "no-retry": `proxy-next-upstream: "off"`,
		"unbuffered": `proxy-request-buffering: "off"`, "retry-all": "proxy-next-upstream: error non_idempotent",
	} {
		// Each case has its own Service, because a waiting request soon gets its pod ejected.
		lab.Expose(host, "", servicePortSpec)
		backend := host
		if host == "login" { // Here only the call to the authentication server can reach the paused node.
			backend = "healthy"
		}
		lab.API.Apply(t, fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %[1]s, annotations: {nginx.ingress.kubernetes.io/%[2]s}}
spec:
  ingressClassName: headgate
  rules: [{host: %[1]s, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[3]s, port: {number: 80}}}}]}}]`,
			host, annotation, backend))
	}
	lab.Expose("kernel", "", servicePortSpec) // the hostname that connectToPod requests
	edge := lab.Local.AddEdge(fastProbes).Start()
	for _, service := range []string{"web", "kernel"} {
		edge.AwaitPeers(service, allRouted)
	}
	edge.AwaitPeers("single", "n3 route")
	address := edge.IPv4.String() + ":80"
	tunnel := connectToPod(t, lab, frontend{"nginx", address}, node.Pods[0])

	// Until the pause, the node completes handshakes but receives no data, so that the requests are surely in flight.
	node.Drop("tcp dport 8080 tcp flags & psh != 0")
	_, err := tunnel.Write([]byte("?"))
	product.Must(t, err)
	client := httpclient.Client{HTTP: address, Dial: lab.Client.Dial, Timeout: cnilab.ClientTimeout}
	var moved, waiting sync.WaitGroup
	defer waiting.Wait()
	defer moved.Wait()
	strand := func(requests *sync.WaitGroup, method, host, body string) {
		before := unacknowledged(edge, node)
		lab.Await(func() error {
			ended := make(chan struct{})
			requests.Go(func() {
				defer close(ended)
				if got := client.Do(t.Context(), httpclient.Request{Method: method, URL: "http://" + host, Body: body}); got.Status != http.StatusOK {
					t.Errorf("%s to %s: status %d, %v", method, host, got.Status, got.Err)
				}
			})
			for unacknowledged(edge, node) <= before {
				select {
				case <-ended:
					return errors.New("another node has served the request")
				case <-time.After(10 * time.Millisecond):
				}
			}
			return nil
		})
	}
	strand(&waiting, "POST", "kernel", "order")
	strand(&waiting, "PUT", "unbuffered", "file")
	strand(&waiting, "GET", "no-retry", "")
	strand(&waiting, "GET", "single", "")
	strand(&moved, "GET", "web", "")
	strand(&moved, "POST", "retry-all", "order")
	strand(&moved, "GET", "login", "")

	node.Cut()
	moved.Wait()
	node.Accept()
	node.Heal()
	if _, err := tunnel.Read(make([]byte, 1)); err != nil {
		t.Errorf("the WebSocket has not survived: %v", err)
	}
}

// unacknowledged counts the edge host's connections to the node's pods that have data in flight.
func unacknowledged(edge *cnilab.Edge, node *cnilab.Node) int {
	return strings.Count(edge.Shell("ss -Htni state established dst %s", node.Blocks[0]), " unacked:")
}

func TestAHostThatLosesItsNetworkQuarantinesNothing(t *testing.T) {
	lab := newLab(t, cnilab.Config{CNI: cnilab.Cilium})
	unplugged, cutOff := lab.Local.AddEdge(fastProbes).Start(), lab.Local.AddEdge(fastProbes).Start()
	edges := []*cnilab.Edge{unplugged, cutOff}
	for _, edge := range edges {
		edge.AwaitPeers("web", allRouted)
	}
	lab.ReplaceAPI()
	for _, edge := range edges {
		awaitOutput(t, lab, edge, "status", "unknown authority")
	}
	unplugged.Unplug()
	cutOff.Cut()
	time.Sleep(45 * time.Second) // well above the 30 s of silence that start a quarantine
	unplugged.Plug()
	cutOff.Heal()
	for _, edge := range edges {
		expectNoQuarantine := func() {
			if text, err := os.ReadFile(edge.Path("state/quarantine.json")); err == nil {
				t.Fatalf("%s has quarantined %s", edge.Name, text)
			}
		}
		expectNoQuarantine()
		lab.StartTraffic(edge.IPv4, "web").AwaitPods(edge.IPv4, lab.Pods()...)
		expectNoQuarantine()
	}
}
