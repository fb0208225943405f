package cni

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/cnilab"
	"headgate/test/kit/product"
)

// sharedPoolSettings returns a function that generates the configuration for each of two edge hosts.
// The hosts share a pool, from which LoadBalancer Services and Gateways get their virtual IP addresses (VIPs).
func poolOfTwo(t *testing.T) func(host string) string {
	t.Helper()
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte(base64.StdEncoding.EncodeToString([]byte("thirty-two bytes of a gossip key"))), 0o600); err != nil {
		t.Fatal(err)
	}
	return func(host string) string {
		return fmt.Sprintf(`
gossip: {host: %s, keyFile: %s, peers: [10.50.0.101, 10.50.0.102]}
vip: {misses: 20, proxyTimeout: 2s}
loadBalancer: {withoutClass: true, directReturn: true, pools: [{name: lan, addresses: [10.50.0.150-10.50.0.159]}]}`, host, key)
	}
}

// The edge host that holds a Kubernetes Lease allocates the addresses. Existing Services must keep their addresses, and new Services
// must get one, after the Lease has moved to another host and after an outage of the API server.
func TestAllocationOutlivesItsWriter(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelHostGW, IPTables: true})
	pool, services := poolOfTwo(t), l.API.Client.CoreV1().Services("default")
	var names []string // names[i] is the Service that must have the address 10.50.0.(150+i)
	add := func(name string) {
		l.Expose(name, "", "type: LoadBalancer, "+port)
		names = append(names, name)
	}
	answer := func() {
		t.Helper()
		for i := range names {
			l.Client.AwaitAnswers("tcp", l.Local.IPv4(150+i).String()+":80", l.Pods()...)
		}
	}
	serves := func(e *cnilab.Edge) {
		t.Helper()
		l.Await(func() error {
			text, err := e.Headgate("services")
			for i, name := range names {
				if !regexp.MustCompile(fmt.Sprintf(`default/%s +%s .* 3/3 .* serving`, name, l.Local.IPv4(150+i))).MatchString(text) {
					return fmt.Errorf("%s does not serve %s: %s (%w)", e.Name, name, text, err)
				}
			}
			return nil
		})
		answer()
	}

	// This Service already has an address from MetalLB. headgate must serve that address without rewriting the status.
	add("adopted")
	adopted, err := services.Patch(t.Context(), "adopted", types.MergePatchType, []byte(`{"status":{"loadBalancer":{"ingress":[{"ip":"10.50.0.150"}]}}}`),
		metav1.PatchOptions{FieldManager: "metallb"}, "status")
	if err != nil {
		t.Fatal(err)
	}
	add("first")
	second := l.Local.AddEdge(brisk)
	first := l.Local.AddEdge(brisk + pool("first")).Start()
	serves(first)
	second.Start().AwaitPeers("web", allRouted)
	second.Reload(pool("second")) // adding the first pool to a running host needs no restart
	serves(second)
	for _, p := range l.Pods() {
		p.ServeUDP(5353)
	}
	// Wait until the addresses have moved to the second host, their preferred owner. If they moved during checkDirectReturn, the first
	// host would miss the end of a connection, and would wait an hour for it to close (see docs/reference/direct-return.md).
	l.Await(func() error {
		if held := second.Shell("ip -4 address show"); !strings.Contains(held, "10.50.0.151/") {
			return fmt.Errorf("%s has not taken its addresses: %s", second.Name, held)
		}
		return nil
	})
	checkDirectReturn(t, l, second, "", "10.50.0.159")

	first.VIP.Stop(syscall.SIGTERM)
	first.Daemon.Stop(syscall.SIGTERM)
	add("second")
	serves(second)

	// Delete two Services, and recreate them in reverse order after the host has lost its local state.
	// They must get their old addresses back, because freed addresses are recorded on the Lease.
	for _, name := range []string{"first", "second"} {
		product.Must(t, services.Delete(t.Context(), name, metav1.DeleteOptions{}))
	}
	l.Await(func() error {
		leases, err := l.API.Client.CoordinationV1().Leases("headgate-system").List(t.Context(), metav1.ListOptions{})
		if !strings.Contains(leases.String(), "10.50.0.152 Service default second") {
			return fmt.Errorf("the freed addresses are not noted on %v (%w)", leases, err)
		}
		return nil
	})
	second.Daemon.Stop(syscall.SIGTERM)
	product.Must(t, os.Remove(second.Path("state/last-good.json")))
	second.StartDaemon()
	l.Expose("second", "", "type: LoadBalancer, "+port)
	l.Client.AwaitAnswers("tcp", "10.50.0.152:80", l.Pods()...)
	l.Expose("first", "", "type: LoadBalancer, "+port)
	serves(second)

	l.API.Kill(t)
	second.Daemon.Stop(syscall.SIGKILL)
	second.StartDaemon()
	answer()
	l.API.Resume(t)
	// The killed daemon did not release the Lease. Delete it, instead of waiting 30 s for it to expire.
	if err := l.API.Client.CoordinationV1().Leases("headgate-system").DeleteCollection(t.Context(), metav1.DeleteOptions{}, metav1.ListOptions{}); err != nil {
		t.Fatal(err)
	}
	add("third")
	serves(second)
	if now, err := services.Get(t.Context(), "adopted", metav1.GetOptions{}); err != nil || now.ResourceVersion != adopted.ResourceVersion {
		t.Errorf("the status of another controller was written: %v, %v", now, err)
	}
}

// While the API server is down, each host in turn restarts its daemon and becomes the only host that holds VIPs.
// Both hosts must serve the Gateway on the same VIP.
func TestHostsAgreeOnTheVIPOfAGatewayWithoutTheAPI(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelHostGW})
	l.API.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes")
	pool := poolOfTwo(t)
	first, second := l.Local.AddEdge(brisk+pool("first")), l.Local.AddEdge(brisk+pool("second"))
	roles, err := first.Headgate("rbac", "--gateway-api")
	if err != nil {
		t.Fatal(err)
	}
	l.API.Apply(t, roles)
	l.API.Apply(t, `
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate}, spec: {controllerName: headgate.io/ingress}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: headgate, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}`)
	first.Start()
	second.Start()
	vip := l.Local.IPv4(150).String()
	for _, e := range []*cnilab.Edge{first, second} {
		l.Await(func() error {
			text, err := e.Headgate("explain", "http://any.test/", "--address", vip)
			if !strings.HasPrefix(text, "BACKEND") || !strings.Contains(text, "httproute") {
				return fmt.Errorf("%s does not serve the route on %s: %s (%w)", e.Name, vip, text, err)
			}
			return nil
		})
		e.AwaitPeers("web", allRouted)
	}

	l.API.Kill(t)
	for _, turn := range [][2]*cnilab.Edge{{first, second}, {second, first}} {
		alone, other := turn[0], turn[1]
		alone.Daemon.Stop(syscall.SIGTERM)
		alone.StartDaemon()
		other.VIP.Stop(syscall.SIGTERM)
		l.Client.AwaitAnswers("tcp", vip+":80", l.Pods()...)
		other.StartVIP()
	}
}
