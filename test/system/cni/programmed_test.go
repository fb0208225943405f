package cni

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	apimeta "k8s.io/apimachinery/pkg/api/meta"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/cnilab"
)

// A Gateway's condition Programmed may be True only if the host that holds its virtual IP address (VIP) serves its current version.
// Here, one edge host ("writer") writes the status, while another host ("holder") holds the VIP.
func TestProgrammedWaitsForTheHolderOfTheVIP(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.Cilium})
	l.API.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes")
	vip, key := l.Local.IPv4(200), filepath.Join(t.TempDir(), "gossip.key")
	if err := os.WriteFile(key, []byte(l.Client.Shell("head -c 32 /dev/urandom | base64")), 0o600); err != nil {
		t.Fatal(err)
	}
	add := func(name string, writes bool) *cnilab.Edge {
		return l.Local.AddEdge(brisk + fmt.Sprintf(`
gossip: {host: %s, keyFile: %q, peers: [%s, %s]}
vip: {heartbeat: 200ms, misses: 15, proxyTimeout: 10s}
status: {enabled: %t}
loadBalancer: {pools: [{name: lan, addresses: [%s/32]}]}`, name, key, l.Local.IPv4(101), l.Local.IPv4(102), writes, vip))
	}
	holder, writer := add("holder", false), add("writer", true)
	roles, err := writer.Headgate("rbac", "--gateway-api")
	if err != nil {
		t.Fatal(err)
	}
	const head = "\n---\napiVersion: gateway.networking.k8s.io/v1\nmetadata: {name: web}\nkind: "
	const gateway = head + "Gateway\nspec: {gatewayClassName: web, listeners: [{name: http, protocol: HTTP, port: %d}]}"
	l.API.Apply(t, roles+head+"GatewayClass\nspec: {controllerName: headgate.io/ingress}"+fmt.Sprintf(gateway, 80)+
		head+"HTTPRoute\nspec: {parentRefs: [{name: web}], rules: [{backendRefs: [{name: web, port: 80}]}]}")
	// awaitProgrammed waits until the status or the message of the condition contains want.
	await := func(want string) {
		t.Helper()
		l.Await(func() error {
			var g gatewayv1.Gateway
			text, err := l.API.Client.Discovery().RESTClient().Get().AbsPath("/apis/gateway.networking.k8s.io/v1/namespaces/default/gateways/web").DoRaw(t.Context())
			if err != nil || json.Unmarshal(text, &g) != nil {
				return fmt.Errorf("%s: %w", text, err)
			}
			c := apimeta.FindStatusCondition(g.Status.Conditions, "Programmed")
			if c == nil || c.ObservedGeneration != g.Generation || !strings.Contains(string(c.Status)+" "+c.Message, want) {
				return fmt.Errorf("no %q in %v", want, c)
			}
			return nil
		})
	}

	writer.StartDaemon()
	await("the VIP process does not answer")
	holder.Start()
	writer.StartVIP()
	// Drain the writer, so that the VIP ends up on the holder.
	l.Await(func() error {
		text, err := writer.Headgate("drain")
		if !strings.Contains(text, "owns no VIP") || !strings.Contains(fmt.Sprint(holder.Namespace.Addresses(t, "eth0")), vip.String()) {
			return fmt.Errorf("the holder does not have the VIP: %s (%w)", text, err)
		}
		return nil
	})
	await("True")
	l.Client.AwaitAnswers("tcp", vip.String()+":80", l.Pods()...)

	holder.Daemon.Stop(syscall.SIGKILL) // its nginx keeps serving, but cannot learn of the new port
	l.API.Apply(t, fmt.Sprintf(gateway, 8080))
	await("edge host holder, but its daemon does not answer")
	holder.StartDaemon()
	await("True")
	l.Client.AwaitAnswers("tcp", vip.String()+":8080", l.Pods()...)
}
