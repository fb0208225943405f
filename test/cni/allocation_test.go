package cni

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/test/cni/lab"
)

// Addresses stay with their Services, and new ones are given, when another host gets the Lease and after an outage of the API server.
func TestAllocationOutlivesItsWriter(t *testing.T) {
	l := newLab(t, lab.Config{CNI: lab.FlannelHostGW})
	key, services := filepath.Join(t.TempDir(), "key"), l.API.Client.CoreV1().Services("default")
	if err := os.WriteFile(key, []byte(base64.StdEncoding.EncodeToString([]byte("thirty-two bytes of a gossip key"))), 0o600); err != nil {
		t.Fatal(err)
	}
	pool := func(host string) string {
		return fmt.Sprintf(`
gossip: {host: %s, keyFile: %s, peers: [10.50.0.101, 10.50.0.102]}
vip: {misses: 20, proxyTimeout: 2s}
loadBalancer: {withoutClass: true, pools: [{name: lan, addresses: [10.50.0.150-10.50.0.159]}]}`, host, key)
	}
	var names []string // in the order of their addresses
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
	serves := func(e *lab.Edge) {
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
	second.Reload(pool("second")) // its first pool needs no restart
	serves(second)

	first.VIP.Stop(syscall.SIGTERM)
	first.Daemon.Stop(syscall.SIGTERM)
	add("second")
	serves(second)

	l.API.Kill(t)
	second.Daemon.Stop(syscall.SIGKILL)
	second.StartDaemon()
	answer()
	l.API.Resume(t)
	// Nobody has released the Lease, which would take half a minute to expire.
	if err := l.API.Client.CoordinationV1().Leases("headgate-system").DeleteCollection(t.Context(), metav1.DeleteOptions{}, metav1.ListOptions{}); err != nil {
		t.Fatal(err)
	}
	add("third")
	serves(second)
	if now, err := services.Get(t.Context(), "adopted", metav1.GetOptions{}); err != nil || now.ResourceVersion != adopted.ResourceVersion {
		t.Errorf("the status of another controller was written: %v, %v", now, err)
	}
}
