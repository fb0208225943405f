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

// longerThanAMove exceeds the 5 s for which an owner waits before it hands over.
const longerThanAMove = 8 * time.Second

// TestAddressMovesOnlyToABetterHost runs pairs of real hosts against mock API servers. The cases mostly wait for the product's timers,
// so they all run at the same time, whatever -parallel says.
func TestAddressMovesOnlyToABetterHost(t *testing.T) {
	t.Parallel()
	var running sync.WaitGroup
	for name, run := range map[string]func(*pair){
		"missed change of cluster": missedChangeOfCluster,
		"wrong kubeconfig":         wrongKubeconfig,
		"empty cluster":            emptyCluster,
		"stalled watches":          stalledWatches,
		"two stale hosts":          twoStaleHosts,
		"dead standby cluster":     deadStandbyCluster,
		"harmless faults":          harmlessFaults,
	} {
		running.Go(func() { t.Run(name, func(t *testing.T) { run(newPair(t)) }) })
	}
	running.Wait()
}

// pair is two hosts that read the cluster blue. Host a has the higher priority, and owns the VIP.
type pair struct {
	*lab
	a, b        *hosts.Host
	blue, green *mockAPI
}

func site(name string) string {
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s},
  spec: {ingressClassName: headgate, rules: [{host: %[1]s.example.com,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}`, name)
}

// sites has enough routes for the loss guard to hold them.
func sites() (manifests []string) {
	for i := range 12 {
		manifests = append(manifests, site(fmt.Sprint("site", i)))
	}
	return manifests
}

func newPair(t *testing.T) *pair {
	p := &pair{lab: &lab{Lab: hosts.New(t), t: t}}
	p.blue, p.green = p.newAPI("blue"), p.newAPI("green")
	p.blue.apply(sites()...)
	p.rollOut(p.blue, "blue")
	p.rollOut(p.green, "green")
	p.Preempt = true
	p.Prepare = func(h *hosts.Host) {
		product.Replace(t, h.Path("kubeconfig"), p.blue.kubeconfig())
		p.configure(h, "kubeconfig: "+h.Path("kubeconfig"))
	}
	p.hosts = p.Start(2, "manifests: []\nstatus: {enabled: false}")
	p.a, p.b = p.hosts[0], p.hosts[1]
	for _, h := range p.hosts {
		product.Until(t, "the group has confirmed its cluster", func() bool {
			stored, _ := os.ReadFile(filepath.Join(h.StateDir, "served.json"))
			return strings.Contains(string(stored), `"identity"`)
		})
	}
	p.awaitOwner(p.a, "blue")
	return p
}

func (p *pair) configure(h *hosts.Host, line string) {
	product.Replace(p.t, h.Config, product.Read(p.t, h.Config)+line+"\n")
}

// rollOut replaces the pod of all sites by one that responds with the given body.
func (p *pair) rollOut(api *mockAPI, body string) {
	pod := p.Listen(hosts.Second, 0)
	go func() {
		_ = http.Serve(pod, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) }))
	}()
	api.apply(product.Service{Name: "app"}.At(pod.Addr().String()))
}

func (p *pair) addGreen(to ...*hosts.Host) {
	p.green.apply(sites()...)
	for _, h := range to {
		product.Replace(p.t, h.Path("green"), p.green.kubeconfig())
		p.configure(h, fmt.Sprintf(`clusters: [{name: blue, home: true}, {name: green, kubeconfig: %s, namespaces: ["*"]}]`, h.Path("green")))
		h.Run("reload")
		h.Settle(p.t)
	}
}

func vipSocket(h *hosts.Host) string { return filepath.Join(h.RuntimeDir, "vip", "vip.sock") }

func (p *pair) checkOwner(h *hosts.Host, body string) error {
	s, err := vipclient.Ask(p.t.Context(), vipclient.Paths{Socket: vipSocket(h)})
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

// keepsOwner fails if the VIP moves, or if a single request gets another response.
func (p *pair) keepsOwner(h *hosts.Host, body string) {
	p.t.Helper()
	for began := time.Now(); time.Since(began) < longerThanAMove; <-time.After(200 * time.Millisecond) {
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
		s, _ := vipclient.Ask(p.t.Context(), vipclient.Paths{Socket: vipSocket(h)})
		return s.Grade.Has(fact)
	})
}

func missedChangeOfCluster(p *pair) {
	p.a.StopVIP()
	p.a.Stop()
	p.addGreen(p.b)
	p.t.Log(p.b.Output("clusters", "shift", "green=100", "blue=0", "--force")) // it exits with 1, because a host is down
	p.awaitOwner(p.b, "green")
	p.a.StartDaemon()
	p.a.StartVIP()
	p.keepsOwner(p.b, "green")
	p.awaitDegraded(p.a, health.SharesOutdated)

	p.addGreen(p.a)
	p.awaitOwner(p.a, "green")
}

func wrongKubeconfig(p *pair) {
	product.Replace(p.t, p.a.Path("kubeconfig"), p.green.kubeconfig())
	p.a.Await(p.t, "the file is refused", func(s admin.Status) bool { return strings.Contains(s.Source.Error, "names another cluster") })
	p.rollOut(p.blue, "new")
	p.awaitOwner(p.a, "new")

	p.a.Run("reload")
	p.awaitDegraded(p.a, health.WrongCluster)
	p.awaitOwner(p.b, "new")
	product.Mentions(p.t, "correct its kubeconfig", func() string { return p.a.Output("accept") }) // the first call accepts the loss
	p.blue.set(unavailable, p.b)
	p.awaitFact(p.b, grade.Source)
	p.keepsOwner(p.b, "new")

	p.green.apply(sites()...)
	product.Mentions(p.t, "is now the group's", func() string { return p.a.Output("accept") })
	p.awaitOwner(p.a, "green")
	p.awaitDegraded(p.b, health.WrongCluster)
}

func emptyCluster(p *pair) {
	p.blue.set(unavailable, p.hosts...)
	p.awaitDegraded(p.a, health.SourceUnreadable)
	p.blue.remove(append(sites(), product.Service{Name: "app"}.At())...)
	p.blue.set(works, p.hosts...)
	p.awaitDegraded(p.a, health.DeletionHeld)

	p.b.StopVIP()
	p.b.StopProxy()
	product.Must(p.t, os.RemoveAll(p.b.StateDir))
	p.b.StartDaemon()
	p.b.StartVIP()
	p.awaitDegraded(p.b, health.RoutesMissing)
	p.a.Stop()
	p.awaitFact(p.a, grade.DaemonLost) // after that, the next daemon gets no grace
	p.a.LaunchDaemon()
	p.awaitDegraded(p.a, health.DeletionHeld)
	p.keepsOwner(p.a, "blue")
}

func stalledWatches(p *pair) {
	p.blue.set(stallsEvents, p.a)
	p.rollOut(p.blue, "listed again")
	p.awaitOwner(p.a, "listed again")

	p.blue.set(stallsReads, p.a)
	p.rollOut(p.blue, "handed over")
	p.awaitOwner(p.b, "handed over")
	p.awaitDegraded(p.a, health.BehindPartner)
}

func twoStaleHosts(p *pair) {
	p.blue.set(unavailable, p.b)
	p.rollOut(p.blue, "new")
	p.awaitOwner(p.a, "new")
	p.blue.set(unavailable, p.a)
	p.awaitFact(p.a, grade.Source)
	p.a.StopVIP()
	p.awaitOwner(p.b, "blue")
	p.a.StartVIP()
	p.awaitOwner(p.a, "new")

	// Lost nodes do not count against a host whose daemon is stopped.
	p.b.Stop()
	p.awaitFact(p.b, grade.DaemonLost)
	p.a.Stop() // the lab has no nodes, so the test reports their loss in place of the daemon
	daemon := noderoutes.NewClient(vipSocket(p.a), func() {}, slog.New(slog.DiscardHandler))
	go func() { _ = daemon.Run(p.t.Context()) }()
	daemon.Set(reach.Desired{LowerPriority: "2 of 3 nodes do not answer"})
	p.awaitFact(p.a, grade.Network)
	p.keepsOwner(p.a, "new")
}

func deadStandbyCluster(p *pair) {
	p.addGreen(p.hosts...)
	p.a.Run("clusters", "shift", "blue=100", "green=standby")
	p.green.set(unavailable, p.hosts...)
	p.awaitFact(p.b, grade.Source)
	p.blue.set(unavailable, p.a)
	p.rollOut(p.blue, "new")
	p.awaitOwner(p.b, "new")
}

func harmlessFaults(p *pair) {
	p.blue.remove(product.Class("headgate"))
	p.a.Await(p.t, "it warns about the class", func(s admin.Status) bool {
		return slices.ContainsFunc(s.Problems, func(found admin.Problem) bool { return found.Reason == "ClassNotFound" && found.Warning })
	})
	for _, fault := range []apiFault{notReady, unavailable} {
		p.blue.set(fault, p.a)
		p.awaitFact(p.a, grade.Source)
		p.keepsOwner(p.a, "blue")
	}
}
