package group_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/api/admin"
	"headgate/ops/overview"
	"headgate/sync/telemetry/traffic"
	"headgate/test/kit/hosts"
	"headgate/test/kit/product"
)

// Three edge hosts must behave like one gateway for rate limits, TLS sessions, session affinity and traffic statistics.
// They must also report when the configuration of one host differs.
func TestThreeHostsActAsOne(t *testing.T) {
	l := newLab(t, 3)
	awaitDifferences := l.makeLastHostDiffer() // called first, because differences are reported with a delay
	l.checkSharedRateLimits()
	l.checkTLSResumption(l.hosts[0], l.hosts[1:]...)
	l.checkCookieAndHashAffinity()
	l.checkGroupTrafficStats()
	awaitDifferences()
}

// awaitReplication waits until the other hosts have received all updates that the first host has sent so far. It makes the first host send
// one more update as a marker, and waits for that. Earlier updates have then arrived too, unless a message was lost.
func (l *lab) awaitReplication() {
	markerClient := l.newClient()
	markerClient.useQuota(l.hosts[0].Address, 1)
	markerClient.awaitCountedBy(l.hosts[1:]...)
}

// checkSharedRateLimits uses up a limit of two requests on the first host. The other hosts must then reject the client if the limit
// applies to the whole group (the Ingresses "rate" and "annotated"), and admit it if each host counts separately ("own").
// "annotated" uses the annotation limit-rpm, which rejects with 503, as in ingress-nginx.
func (l *lab) checkSharedRateLimits() {
	for ingressName, wantStatus := range map[string]int{
		"rate": http.StatusTooManyRequests, "annotated": http.StatusServiceUnavailable, "own": http.StatusOK,
	} {
		product.Eventually(l.t, func() error { // retry, because a busy machine may lose an update or exceed the limit's period
			visitor := l.newClient()
			for range 2 {
				if got := visitor.get(l.hosts[0].Address, ingressName); got.Status != http.StatusOK {
					l.t.Fatalf("%s: a new client gets %s", ingressName, got)
				}
			}
			l.awaitReplication()
			for _, h := range l.hosts[1:] {
				if got := visitor.get(h.Address, ingressName); got.Status != wantStatus {
					return fmt.Errorf("%s: %s answers %s, want %d", ingressName, h.Name, got, wantStatus)
				}
			}
			return nil
		})
	}
}

func (l *lab) checkTLSResumption(first *hosts.Host, others ...*hosts.Host) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		product.Eventually(l.t, func() error {
			visitor := l.newClient()
			visitor.tls = &tls.Config{InsecureSkipVerify: true, MaxVersion: version, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
			visitor.get(first.Address, "hash") // Any Ingress would do.
			for _, h := range append(others, first) {
				if got := visitor.get(h.Address, "hash"); !got.TLS.DidResume || got.Status != http.StatusOK {
					return fmt.Errorf("%s does not resume a session of %s: %s", h.Name, tls.VersionName(version), got)
				}
			}
			return nil
		})
	}
}

func (l *lab) checkCookieAndHashAffinity() {
	// The Ingresses "cookie" and "persistent" use cookies, in balanced and in persistent mode. The Ingress "hash" hashes the client IP.
	for _, ingressName := range []string{"cookie", "persistent", "hash"} {
		// Try at least eight clients, and continue until each pod has got one.
		clientsPerPod := map[string]int{}
		for clientCount := 0; clientCount < 8 || len(clientsPerPod) < len(l.pods); clientCount++ {
			visitor := l.newClient()
			first := visitor.get(l.hosts[0].Address, ingressName)
			visitor.cookie, _, _ = strings.Cut(first.Header.Get("Set-Cookie"), ";")
			clientsPerPod[first.Body]++
			if !slices.Contains(l.pods, first.Body) || clientsPerPod[first.Body] > 100 { // Give up if one pod gets all clients.
				l.t.Fatalf("%s: the clients get %v", ingressName, clientsPerPod)
			}
			for _, h := range l.hosts[1:] {
				if got := visitor.get(h.Address, ingressName).Body; got != first.Body {
					l.t.Errorf("%s: %s sends the client of %s to %s", ingressName, h.Name, first.Body, got)
				}
			}
		}
	}
}

// checkGroupTrafficStats sends requests for an unknown hostname to two hosts. The third host's statistics for the group must include them.
func (l *lab) checkGroupTrafficStats() {
	a, b, c := l.hosts[0], l.hosts[1], l.hosts[2]
	product.Eventually(l.t, func() error {
		l.newClient().get(a.Address, "nowhere")
		l.newClient().get(b.Address, "nowhere")
		// Ask host c for two overviews. In both, Traffic covers only c itself. GroupTraffic covers all hosts in groupView, and only host b in
		// hostBView.
		var groupView, hostBView overview.Overview
		err := errors.Join(
			admin.Call(l.t.Context(), c.RuntimeDir, admin.Request{Path: "/overview"}, &groupView),
			admin.Call(l.t.Context(), c.RuntimeDir, admin.Request{Path: "/overview?host=b"}, &hostBView))
		if err != nil { // a busy host may answer too late
			return err
		}
		if groupView.GroupTraffic == nil || hostBView.GroupTraffic == nil || len(groupView.GroupTraffic.Hosts) != len(l.hosts) {
			return fmt.Errorf("the traffic of the group is %+v", groupView.GroupTraffic)
		}
		// Requests that match no route are listed under an entry without a Kubernetes object.
		unroutedRequests := func(t traffic.Traffic) uint64 {
			at := slices.IndexFunc(t.Busiest, func(r traffic.RouteFigures) bool { return r.Object == "" })
			if at < 0 {
				return 0
			}
			return t.Busiest[at].Requests
		}
		// Host c has had no such request itself. It must know the requests of b, and a higher total, which also includes those of a.
		onC := unroutedRequests(groupView.Traffic)
		onB := unroutedRequests(hostBView.GroupTraffic.Traffic)
		total := unroutedRequests(groupView.GroupTraffic.Traffic)
		if onC != 0 || onB == 0 || total <= onB {
			return fmt.Errorf("requests for unknown hosts: %d here, %d on b, %d in the group", onC, onB, total)
		}
		return nil
	})
	// There is no host z, so the error for that name must list the valid ones.
	for args, want := range map[string]string{
		"status --verbose":           "unknown-host: ", // only a and b have seen these requests
		"top":                        "GROUP",
		"top --clients --minutes 10": "USER AGENT",
		"top --host b":               "req/s, ",
		"top --host z":               `"z"; write one of [c a b]`,
	} {
		product.AwaitText(l.t, want, func() string { return c.Output(strings.Fields(args)...) })
	}
}

// makeLastHostDiffer changes the settings and manifests of host c. The returned function waits until hosts a and c report exactly the
// expected differences. Settings that always differ between hosts must not be reported.
func (l *lab) makeLastHostDiffer() (await func()) {
	c := l.hosts[2]
	// Of these three keys, only lossGuard.share may be reported. maxBodySize is set to its default, and healthChecks may differ between hosts.
	product.Replace(l.t, c.Config, product.Read(l.t, c.Config)+"maxBodySize: 1MiB\nhealthChecks: {concurrency: 7}\nlossGuard: {share: 60}\n")
	c.Run("reload")
	product.Replace(l.t, l.Path("extra.yaml"), ingress("extra", "app"))
	c.Run("apply", "-f", l.Path("extra.yaml"))
	wantOnA := []string{
		"the configuration on c differs from this host's: lossGuard.share",
		"the applied manifests on c differ from this host's: extra",
		"the served state on c differs from this host's: host extra.example.com, sni extra.example.com",
	}
	// From the view of host c, the hosts a and b are the ones that differ.
	var wantOnC []string
	for _, line := range wantOnA {
		wantOnC = append(wantOnC, strings.ReplaceAll(line, "on c", "on a, b"))
	}
	return func() {
		for h, want := range map[*hosts.Host][]string{l.hosts[0]: wantOnA, c: wantOnC} {
			product.Eventually(l.t, func() error {
				var got []string
				for _, d := range h.Status(l.t).Group.Differences {
					got = append(got, d.String())
				}
				if !slices.Equal(got, want) {
					return fmt.Errorf("%s says %q", h.Name, got)
				}
				return nil
			})
			product.AwaitText(l.t, want[0], func() string { return h.Output("status") })
		}
	}
}

// checkClientIPAffinity binds clients to a pod through the first host, and then adds a second pod.
// The second host must keep sending those clients to the first pod.
func (l *lab) checkClientIPAffinity() {
	sticky := product.Service{Name: "sticky", Spec: "sessionAffinity: ClientIP"}
	product.Eventually(l.t, func() error { // a busy machine may lose a message
		l.writeManifests("sticky.yaml", sticky.At(l.pods[0]), ingress("sticky", "sticky"))
		var clients []*client
		for range 20 {
			visitor := l.newClient()
			visitor.get(l.hosts[0].Address, "sticky")
			clients = append(clients, visitor)
		}
		l.awaitReplication()
		l.writeManifests("sticky.yaml", sticky.At(l.pods...), ingress("sticky", "sticky"))
		for _, visitor := range clients {
			if got := visitor.get(l.hosts[1].Address, "sticky").Body; got != l.pods[0] {
				return fmt.Errorf("%s is sent to %s", visitor.ip, got)
			}
		}
		return nil
	})
	product.Until(l.t, "new clients get the new pod", func() bool { return l.newClient().get(l.hosts[1].Address, "sticky").Body == l.pods[1] })
}

// The request counts of a shared quota must stay exact across key rotations, a killed daemon, and the loss of one host's state.
func TestSharedStateSurvivesRestarts(t *testing.T) {
	l := newLab(t, 2)
	a, b, quotaClient := l.hosts[0], l.hosts[1], l.newClient()
	l.checkClientIPAffinity()

	t.Log("each host rotates the gossip key")
	for _, h := range l.hosts {
		h.Run("gossip", "rotate-key")
		quotaClient.useQuota(h.Address, 10)
		// Asking a host is itself a counted request.
		quotaClient.awaitCountedBy(a, b)
	}

	t.Log("a daemon is down")
	quotaClient.useQuota(a.Address, 10)
	a.Kill() // Only the daemon is killed, and nginx keeps serving.
	quotaClient.useQuota(a.Address, 10)
	quotaClient.useQuota(b.Address, 10)
	a.StartDaemon()
	quotaClient.awaitCountedBy(a, b)

	t.Log("a host loses its counts and its keys")
	l.checkTLSResumption(a, b)
	b.StopProxy()
	product.Must(t, os.RemoveAll(filepath.Join(b.StateDir, "bodies", "quotas"))) // the counts that b has saved on disk
	b.StartDaemon()
	quotaClient.awaitCountedBy(b, a)
	l.checkTLSResumption(a, b)
}

// The counts must survive a move of the virtual IP address (VIP). During a network partition, each host must keep counting, and
// afterwards the counts must add up.
func TestQuotaSurvivesNetworkPartition(t *testing.T) {
	l := newLab(t, 2)
	a, b, quotaClient := l.hosts[0], l.hosts[1], l.newClient()

	t.Log("the VIP moves")
	l.MoveVIP(a)
	quotaClient.useQuota(l.Address(hosts.VIP), 10)
	l.MoveVIP(b)
	// awaitCountedBy asks each host by sending it one more counted request. So the order b, a, b tests both directions: a must learn of the
	// request to b, and then b must learn of the request to a.
	quotaClient.awaitCountedBy(b, a, b)

	t.Log("the hosts cannot reach each other")
	blackhole := &netlink.Route{Type: unix.RTN_BLACKHOLE, Dst: netlink.NewIPNet(b.Address.AsSlice())}
	product.Must(t, a.Namespace.Netlink().RouteAdd(blackhole))
	for _, h := range l.hosts {
		before, after := quotaClient.useQuota(h.Address, 1), quotaClient.useQuota(h.Address, 20)
		// The host must count its own 20 requests, and never more than the client has sent in total.
		if after < before+20 || after > quotaClient.quotaRequests {
			t.Errorf("%s counts from %d to %d", h.Name, before, after)
		}
	}
	a.Await(t, "host a notices that b is unreachable", func(s admin.Status) bool {
		// Either the replication to b is behind, or no other host has reported its state for comparison.
		return s.Group.Replication.ErrorsByHost["b"] != "" || s.Group.Compared == 0
	})
	product.Must(t, a.Namespace.Netlink().RouteDel(blackhole))
	quotaClient.awaitCountedBy(a, b, a)
}
