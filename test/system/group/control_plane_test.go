package group_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"headgate/test/kit/hosts"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/labhost"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// controlPlaneNode is a fake Kubernetes control-plane node. It responds with its name on port 6443 (the API server) and on port 9345
// (RKE2's supervisor).
type controlPlaneNode struct {
	*labhost.Host
	unready atomic.Bool // if true, /readyz returns 500
}

func startControlPlaneNode(t *testing.T, l *hosts.Lab, name string, address netip.Addr) *controlPlaneNode {
	node := &controlPlaneNode{Host: labhost.New(t, name)}
	l.LAN.Join(t, node.Namespace, "eth0", netip.PrefixFrom(address, 24))
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" && node.unready.Load() {
			w.WriteHeader(http.StatusInternalServerError)
		}
		_, _ = io.WriteString(w, name)
	})}
	t.Cleanup(func() { _ = server.Close() })
	var api, supervisor net.Listener
	tlsConfig := &tls.Config{Certificates: []tls.Certificate{*testcert.Issue(nil, name, name)}}
	product.Must(t, node.Namespace.Do(func() (err error) {
		api, err = tls.Listen("tcp", ":6443", tlsConfig)
		if err == nil {
			supervisor, err = net.Listen("tcp", ":9345")
		}
		return err
	}))
	for _, listener := range []net.Listener{api, supervisor} {
		go func() { _ = server.Serve(listener) }() // until Close
	}
	return node
}

// Edge hosts can load-balance a cluster's API servers on a virtual IP address (VIP). The VIP process (`headgate vip run`) must do that on
// its own, without headgate's daemon and nginx. That includes the health checks and the failover between the edge hosts.
func TestControlPlaneVIPNeedsNeitherDaemonNorProxy(t *testing.T) {
	t.Parallel()
	l := hosts.New(t)
	vip := l.Address(99).String()
	cp1 := startControlPlaneNode(t, l, "cp1", l.Address(21))
	cp2 := startControlPlaneNode(t, l, "cp2", l.Address(22))
	l.VIP += fmt.Sprintf(", controlPlane: {address: %s, nodes: [%s, %s], extraPorts: [9345]}", vip, l.Address(21), l.Address(22))
	edges := l.Start(2, "")
	apiURL := "https://" + vip + ":6443/"
	// The client is on a control-plane node, so some of its connections lead back to that node.
	client := httpclient.Client{Dial: cp1.Dial, Timeout: 2 * time.Second}
	awaitBackends := func(url, want string) {
		t.Helper()
		product.Eventually(t, func() error {
			nodes := map[string]bool{}
			for range 20 {
				response := client.Get(t.Context(), url)
				if response.Err != nil {
					return response.Err
				}
				nodes[response.Body] = true
			}
			if got := strings.Join(slices.Sorted(maps.Keys(nodes)), " "); got != want {
				return fmt.Errorf("%s leads to %q, want %q", url, got, want)
			}
			return nil
		})
	}
	awaitBackends(apiURL, "cp1 cp2")
	if response := client.Get(t.Context(), "http://"+vip+"/"); response.Err == nil {
		t.Errorf("nginx responds on the control plane's VIP: %v", response)
	}

	product.AwaitText(t, "6443/tcp  2/2", func() string { return edges[0].Output("services", "control-plane") })
	product.AwaitText(t, "ROUTED       to control-plane", func() string { return edges[0].Output("explain", "tcp://"+vip+":6443") })
	runNFT := func(commands string) {
		for _, edge := range edges {
			_, err := edge.Namespace.Shell("nft '" + commands + "'")
			product.Must(t, err)
		}
	}
	runNFT("add table inet own; add chain inet own fw { type filter hook forward priority 0; policy drop; }")
	product.AwaitText(t, "the control plane's VIP "+vip, func() string {
		client.Get(t.Context(), apiURL)
		return edges[0].Output("status") + edges[1].Output("status")
	})
	runNFT("delete table inet own")

	// Stop all of headgate's processes; StopProxy also stops the daemon. From here on, only the VIP process is started.
	for _, edge := range edges {
		edge.StopVIP()
		edge.StopProxy()
		product.Replace(t, edge.RuntimeDir+"/nginx.pid", "") // the lab's cleanup needs this file to exist
	}
	cp2.unready.Store(true)
	edges[0].StartVIP()
	awaitBackends(apiURL, "cp1")
	awaitBackends("http://"+vip+":9345/", "cp1 cp2") // /readyz does not affect the extra port
	product.AwaitText(t, ".22:6443: DOWN: /readyz returns 500", func() string { return edges[0].Output("vip", "status") })

	// The second edge host must take over when the first loses its link.
	edges[1].StartVIP()
	l.AwaitGroup()
	l.LAN.Cut(t, edges[0].Namespace, "eth0")
	cp2.unready.Store(false)
	awaitBackends(apiURL, "cp1 cp2")

	// If no API server is ready, traffic must go to the one that still accepts connections.
	cp1.unready.Store(true)
	l.LAN.Cut(t, cp2.Namespace, "eth0")
	product.Until(t, "both API servers count as down", func() bool {
		return strings.Count(edges[1].Output("vip", "status"), ":6443: DOWN") == 2
	})
	awaitBackends(apiURL, "cp1")
}
