package group_test

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/gateway/reach"
	"headgate/internal/health"
	"headgate/sync/backend/noderoutes"
	"headgate/test/kit/hosts"
	"headgate/test/kit/product"
	"headgate/vip/grade"
	"headgate/vip/speaker"
)

// noMoveWindow is how long a test watches to show that a VIP does not move. An owner waits 5 s before it hands a VIP over.
const noMoveWindow = 8 * time.Second

// TestAddressMovesOnlyToABetterHost checks that the virtual IP address (VIP) of two edge hosts moves if, and only if, the other host
// has a more accurate view of the cluster. Each case runs two real hosts against mock API servers.
// The cases mostly wait for headgate's timers, so they all run concurrently, regardless of -parallel.
func TestAddressMovesOnlyToABetterHost(t *testing.T) {
	t.Parallel()
	var running sync.WaitGroup
	for name, run := range map[string]func(*pair){
		"missed change of cluster": testMissedClusterShift,
		"wrong kubeconfig":         testWrongKubeconfig,
		"empty cluster":            testEmptyCluster,
		"stalled watches":          testStalledWatches,
		"two stale hosts":          testTwoStaleHosts,
		"dead standby cluster":     testDeadStandbyCluster,
		"harmless faults":          testHarmlessFaults,
	} {
		running.Go(func() { t.Run(name, func(t *testing.T) { run(newPair(t)) }) })
	}
	running.Wait()
}

// pair is two edge hosts and two mock clusters. At first, both hosts read only the cluster blue, and host a holds the VIP because it
// has the higher priority. The pod of each cluster responds with the cluster's name.
type pair struct {
	*lab
	a, b        *hosts.Host
	blue, green *mockAPI
}

func siteIngress(name string) string {
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s},
  spec: {ingressClassName: headgate, rules: [{host: %[1]s.example.com,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}`, name)
}

// siteIngresses returns enough Ingresses to trigger the loss guard, which keeps serving routes when many of them vanish at once.
func siteIngresses() (manifests []string) {
	for i := range 12 {
		manifests = append(manifests, siteIngress(fmt.Sprint("site", i)))
	}
	return manifests
}

func newPair(t *testing.T) *pair {
	p := &pair{lab: &lab{Lab: hosts.New(t), t: t}}
	p.blue, p.green = p.startMockAPI("blue"), p.startMockAPI("green")
	p.blue.apply(siteIngresses()...)
	p.rollOut(p.blue, "blue")
	p.rollOut(p.green, "green")
	p.Preempt = true
	p.Prepare = func(h *hosts.Host) {
		product.Replace(t, h.Path("kubeconfig"), p.blue.kubeconfig())
		p.appendConfig(h, "kubeconfig: "+h.Path("kubeconfig"))
	}
	p.hosts = p.Start(2, "manifests: []\nstatus: {enabled: false}")
	p.a, p.b = p.hosts[0], p.hosts[1]
	// The two hosts form a group, which agrees on the cluster that it serves. Wait until each host has saved the identity of that cluster,
	// so that it can recognize a wrong cluster later.
	for _, h := range p.hosts {
		product.Until(t, "the group has confirmed its cluster", func() bool {
			stored, _ := os.ReadFile(filepath.Join(h.StateDir, "served.json"))
			return strings.Contains(string(stored), `"identity"`)
		})
	}
	p.awaitOwner(p.a, "blue")
	return p
}

func (p *pair) appendConfig(h *hosts.Host, line string) {
	product.Replace(p.t, h.Config, product.Read(p.t, h.Config)+line+"\n")
}

// rollOut replaces the pod of all sites by one that responds with the given body.
func (p *pair) rollOut(api *mockAPI, body string) {
	pod := p.Listen(hosts.SecondTestProcessIP, 0)
	go func() {
		_ = http.Serve(pod, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) }))
	}()
	api.apply(product.Service{Name: "app"}.At(pod.Addr().String()))
}

// addGreenCluster makes the given hosts read the cluster green in addition to blue.
func (p *pair) addGreenCluster(edges ...*hosts.Host) {
	p.green.apply(siteIngresses()...)
	for _, h := range edges {
		product.Replace(p.t, h.Path("green"), p.green.kubeconfig())
		p.appendConfig(h, fmt.Sprintf(`clusters: [{name: blue, home: true}, {name: green, kubeconfig: %s, namespaces: ["*"]}]`, h.Path("green")))
		h.Run("reload")
		h.Settle(p.t)
	}
}

func vipSocket(h *hosts.Host) string { return filepath.Join(h.RuntimeDir, "vip", "vip.sock") }

func (p *pair) checkOwner(h *hosts.Host, body string) error {
	s, err := vipclient.FetchStatus(p.t.Context(), vipclient.Paths{Socket: vipSocket(h)})
	if err != nil {
		return err
	}
	if len(s.VIPs) == 0 || s.VIPs[0].State != speaker.Active {
		return fmt.Errorf("%s does not own the VIP; it is %s, and sees %+v", h.Name, s.Grade, s.Members)
	}
	if got := p.newClient().get(p.Address(hosts.VIP), "site0"); got.Body != body {
		return fmt.Errorf("the response is %s, want %q", got, body)
	}
	return nil
}

func (p *pair) awaitOwner(h *hosts.Host, body string) {
	p.t.Helper()
	began := time.Now()
	product.Eventually(p.t, func() error { return p.checkOwner(h, body) })
	p.t.Logf("%s serves %q after %.1f s", h.Name, body, time.Since(began).Seconds())
}

func (p *pair) requireOwnerStays(h *hosts.Host, body string) {
	p.t.Helper()
	for began := time.Now(); time.Since(began) < noMoveWindow; <-time.After(200 * time.Millisecond) {
		product.Must(p.t, p.checkOwner(h, body))
	}
}

func (p *pair) awaitDegraded(h *hosts.Host, code health.Code) {
	p.t.Helper()
	h.Await(p.t, string(code), func(s admin.Status) bool { return s.AllConditions().Degrading().CountByCode()[code] > 0 })
}

func (p *pair) awaitFact(h *hosts.Host, fact grade.Fact) {
	p.t.Helper()
	product.Until(p.t, h.Name+" has the fact "+string(fact), func() bool {
		s, _ := vipclient.FetchStatus(p.t.Context(), vipclient.Paths{Socket: vipSocket(h)})
		return s.Grade.Has(fact)
	})
}

// Host a is down while host b adds the cluster green and shifts all traffic to it. When host a returns, it must not take the VIP back until
// its own configuration has green too.
func testMissedClusterShift(p *pair) {
	p.a.StopVIP()
	p.a.Stop()
	p.addGreenCluster(p.b)
	// Unlike Run, Output tolerates the exit code 1, which this command has because host a is down.
	p.t.Log(p.b.Output("clusters", "shift", "green=100", "blue=0", "--force"))
	p.awaitOwner(p.b, "green")
	p.a.StartDaemon()
	p.a.StartVIP()
	p.requireOwnerStays(p.b, "green")
	p.awaitDegraded(p.a, health.SharesOutdated)

	p.addGreenCluster(p.a)
	p.awaitOwner(p.a, "green")
}

// Host a gets the kubeconfig of another cluster. It must refuse that file until an explicit reload, and after the reload it must give up
// the VIP. It gets the VIP back only when the administrator accepts the new cluster.
func testWrongKubeconfig(p *pair) {
	product.Replace(p.t, p.a.Path("kubeconfig"), p.green.kubeconfig())
	p.a.Await(p.t, "the file is refused", func(s admin.Status) bool { return strings.Contains(s.Source.Error, "names another cluster") })
	// Host a must still follow the changes of blue.
	p.rollOut(p.blue, "new")
	p.awaitOwner(p.a, "new")

	p.a.Run("reload")
	p.awaitDegraded(p.a, health.WrongCluster)
	p.awaitOwner(p.b, "new")
	// Each call of `headgate accept` accepts one thing, and AwaitText repeats the command until its output contains the text.
	//  1. The first call accepts that the routes are gone, because green has no Ingresses yet.
	//  2. The second call would make green the group's cluster. It must refuse that for an empty cluster, and blame the kubeconfig.
	product.AwaitText(p.t, "correct its kubeconfig", func() string { return p.a.Output("accept") })
	// Even if host b cannot read blue, it is a better owner than a host that reads the wrong cluster.
	p.blue.setFault(unavailable, p.b)
	p.awaitFact(p.b, grade.SourceUnreadable)
	p.requireOwnerStays(p.b, "new")

	// Once green has Ingresses, `headgate accept` makes it the group's cluster. Host b is then the one that reads the wrong cluster.
	p.green.apply(siteIngresses()...)
	product.AwaitText(p.t, "now uses this host's cluster", func() string { return p.a.Output("accept") })
	p.awaitOwner(p.a, "green")
	p.awaitDegraded(p.b, health.WrongCluster)
}

// The cluster comes back empty after an outage. The loss guard of host a keeps serving the old routes. Host b loses its saved state, and so
// has no routes. The VIP must stay on host a, even across a restart of its daemon.
func testEmptyCluster(p *pair) {
	p.blue.setFault(unavailable, p.hosts...)
	p.awaitDegraded(p.a, health.SourceUnreadable)
	p.blue.remove(append(siteIngresses(), product.Service{Name: "app"}.At())...)
	p.blue.setFault(noFault, p.hosts...)
	p.awaitDegraded(p.a, health.DeletionHeld)

	p.b.StopVIP()
	p.b.StopProxy()
	product.Must(p.t, os.RemoveAll(p.b.StateDir))
	p.b.StartDaemon()
	p.b.StartVIP()
	p.awaitDegraded(p.b, health.RoutesMissing)
	// Restart the daemon of host a. Keep it down until the VIP process stops waiting for it, and reports it as lost.
	p.a.Stop()
	p.awaitFact(p.a, grade.DaemonLost)
	p.a.LaunchDaemon()
	p.awaitDegraded(p.a, health.DeletionHeld)
	p.requireOwnerStays(p.a, "blue")
}

// If only its watches stall, host a must catch up by listing the objects again. If lists stall too, it must hand the VIP over.
func testStalledWatches(p *pair) {
	p.blue.setFault(stallsEvents, p.a)
	p.rollOut(p.blue, "listed again")
	p.awaitOwner(p.a, "listed again")

	p.blue.setFault(stallsReads, p.a)
	p.rollOut(p.blue, "handed over")
	p.awaitOwner(p.b, "handed over")
	p.awaitDegraded(p.a, health.BehindPartner)
}

// If neither host can read the cluster, the host with the newer state must get the VIP.
func testTwoStaleHosts(p *pair) {
	p.blue.setFault(unavailable, p.b)
	p.rollOut(p.blue, "new")
	p.awaitOwner(p.a, "new")
	p.blue.setFault(unavailable, p.a)
	p.awaitFact(p.a, grade.SourceUnreadable)
	// While host a is away, host b serves its older state.
	p.a.StopVIP()
	p.awaitOwner(p.b, "blue")
	p.a.StartVIP()
	p.awaitOwner(p.a, "new")

	// Only a daemon probes the Kubernetes nodes. So with the daemon of host b stopped, nothing shows that b can reach them. Host a must then
	// keep the VIP, even if it cannot reach most nodes itself.
	p.b.Stop()
	p.awaitFact(p.b, grade.DaemonLost)
	// The lab has no nodes that could fail. So the test replaces the daemon of host a by a fake, which tells the VIP process that most nodes
	// are unreachable.
	p.a.Stop()
	ignoreChanges := func() {}
	fakeDaemon := noderoutes.NewClient(vipSocket(p.a), ignoreChanges, slog.New(slog.DiscardHandler))
	go func() { _ = fakeDaemon.Run(p.t.Context()) }()
	fakeDaemon.Set(reach.Desired{LowerPriorityReason: "2 of 3 nodes do not answer"})
	p.awaitFact(p.a, grade.NodesUnreachable)
	p.requireOwnerStays(p.a, "new")
}

// Both hosts have lost a standby cluster. The VIP must still move when host a also loses the active cluster.
func testDeadStandbyCluster(p *pair) {
	p.addGreenCluster(p.hosts...)
	p.a.Run("clusters", "shift", "blue=100", "green=standby")
	p.green.setFault(unavailable, p.hosts...)
	p.awaitFact(p.b, grade.SourceUnreadable)
	p.blue.setFault(unavailable, p.a)
	p.rollOut(p.blue, "new")
	p.awaitOwner(p.b, "new")
}

// Neither a deleted IngressClass nor an API server fault may move the VIP, as long as host a misses no change.
func testHarmlessFaults(p *pair) {
	p.blue.remove(product.Class("headgate"))
	p.a.Await(p.t, "it warns about the class", func(s admin.Status) bool {
		return slices.ContainsFunc(s.Problems, func(found admin.Problem) bool { return found.Reason == "ClassNotFound" && found.Warning })
	})
	for _, fault := range []apiFault{notReady, unavailable} {
		p.blue.setFault(fault, p.a)
		p.awaitFact(p.a, grade.SourceUnreadable)
		p.requireOwnerStays(p.a, "blue")
	}
}
