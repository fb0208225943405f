package clusters

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"headgate/component"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/snapshot"
	"headgate/group/gossip"
	"headgate/internal/retry"
)

// These tests run two gateway hosts, a and b, in front of two Kubernetes clusters, blue and green. Blue is the home cluster, which defines
// the routes, and it starts with all traffic. A "shift" moves a share of the traffic to green.

// shopWith returns the objects of a cluster with an Ingress for the Service shop/web, which has the given endpoints.
func shopWith(endpoints string) *snapshot.Snapshot {
	w := composetest.NewWorld()
	w.Spec("IngressClass edge", "controller: headgate.io/ingress")
	w.Spec("Ingress shop/web", "ingressClassName: edge", "defaultBackend: {service: {name: web, port: {number: 80}}}")
	// If the Services of two clusters have the same UID, the gateway concludes that both kubeconfigs lead to one cluster. So derive the UID
	// from the endpoints, which differ between blue and green.
	w.Spec("Service shop/web", "ports: [{port: 80}]").Metadata().UID = "with " + endpoints
	w.Apply("EndpointSlice shop/web", `{metadata: {namespace: shop, labels: {kubernetes.io/service-name: web}},
  addressType: IPv4, ports: [{}], endpoints: [`+endpoints+`]}`)
	return w.Snapshot
}

const (
	bluePod  = "{addresses: [10.1.0.1]}"
	greenPod = "{addresses: [10.2.0.1]}"
)

// blueIndex and greenIndex are the positions of the clusters in the lists that the Manager reports. In the configuration, green is first.
const blueIndex, greenIndex = 0, 1

// edgeHost is a gateway host with a Manager, but without API servers. The Manager reads green's endpoints from a cache file instead.
// edgeHost also stands in for the daemon's build loop (see boot), and for the connection to the other host (see Members and Call).
type edgeHost struct {
	*Manager
	config  config.Config
	partner *edgeHost // the other host, or nil if this host cannot reach it
	// runsOlderRelease makes the host respond as if it did not know the topic.
	runsOlderRelease bool
}

func newEdgeHost(t *testing.T, name, greenEndpoints string) *edgeHost {
	t.Helper()
	h := &edgeHost{config: config.Config{StateDir: t.TempDir(), Clusters: []config.Cluster{
		{Name: "green", Kubeconfig: "/missing/green", Namespaces: []string{"*"}},
		{Name: "blue", Kubeconfig: "/missing/blue", Namespaces: []string{"*"}, Home: true},
	}}}
	green := &clusterWatcher{folder: watcherFolder(h.config.StateDir, "green")}
	if err := saveFile(green.cacheFile(), endpoints{Read: time.Now(), Objects: shopWith(greenEndpoints)}); err != nil {
		t.Fatal(err)
	}
	h.boot(t, name)
	return h
}

// boot starts or restarts the Manager, together with a goroutine that rebuilds the configuration after each change.
func (h *edgeHost) boot(t *testing.T, name string) {
	t.Helper()
	current := func() *config.Config { return &h.config }
	m := newManager(&component.Host{Name: name, Config: h.config, CurrentConfig: current, Log: slog.New(slog.DiscardHandler)}, h)
	h.Manager = m
	if err := m.start(t.Context()); err != nil {
		t.Fatal(err)
	}
	go func() {
		for {
			select {
			case <-t.Context().Done():
				return
			case <-m.Changed():
				// Like the daemon, add the clusters to the home cluster's objects, build the routes, and report the result to the Manager.
				objects, _ := m.Over(shopWith(bluePod))
				m.afterSync(component.Sync{Objects: objects, Result: compose.New(composetest.Defaults()).Build(objects, time.Now())})
			}
		}
	}()
	synctest.Wait()
}

func (h *edgeHost) Members(context.Context) ([]string, error) {
	if h.partner == nil {
		return nil, nil
	}
	return []string{h.partner.host.Name}, nil
}

func (h *edgeHost) Call(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if h.partner.runsOlderRelease {
		return nil, gossip.ErrOlderRelease
	}
	out := httptest.NewRecorder()
	h.partner.groupHandler().ServeHTTP(out, httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(body)))
	return out.Body.Bytes(), nil
}

func (h *edgeHost) shiftToGreen(t *testing.T, percent int) {
	t.Helper()
	if _, err := h.Shift(t.Context(), Shift{Percent: map[string]int{"green": percent, "blue": 100 - percent}}); err != nil {
		t.Fatal(err)
	}
}

func (h *edgeHost) wantGreenWeight(t *testing.T, weight uint16) {
	t.Helper()
	synctest.Wait()
	if green := h.lastSync.Load().Objects.Clusters[greenIndex]; green.Name != "green" || green.Share.Weight != weight {
		t.Fatalf("%s serves %s with weight %d, want green with %d", h.host.Name, green.Name, green.Share.Weight, weight)
	}
}

func (h *edgeHost) removeAndAddGreen() {
	without := h.config
	without.Clusters = h.config.Clusters[1:] // green is the first entry
	h.configure(&without)
	h.configure(&h.config)
}

func TestAShiftReachesTheGroupAndSurvivesARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEdgeHost(t, "a", greenPod)
		a.partner = newEdgeHost(t, "b", greenPod)
		a.shiftToGreen(t, 10)
		a.partner.wantGreenWeight(t, 10)
		a.partner.boot(t, "b") // a restart
		a.partner.wantGreenWeight(t, 10)
		overview := a.Overview(t.Context())
		if partner := overview.Hosts[0]; partner.Error != "" {
			t.Errorf("the partner reports %q, want no error", partner.Error)
		}
		if green := overview.Clusters[greenIndex]; green.Services != 1 || green.StoredAt.IsZero() {
			t.Errorf("got %+v, want green with one Service from its cache file", green)
		}
	})
}

func TestTheLaterShiftWinsAfterAPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Neither host has a partner yet, which simulates a network partition.
		a := newEdgeHost(t, "a", greenPod)
		b := newEdgeHost(t, "b", greenPod)
		b.shiftToGreen(t, 10)
		b.shiftToGreen(t, 50)
		retry.Sleep(t.Context(), time.Second)
		a.shiftToGreen(t, 5)
		// The partition ends, and the hosts synchronize their records.
		b.partner = a
		b.exchangeRecord(t.Context())
		a.wantGreenWeight(t, 5)
		b.wantGreenWeight(t, 5)
	})
}

func TestAShiftThatWouldLoseRequestsNeedsForce(t *testing.T) {
	for _, c := range []struct {
		greenOnA, greenOnB string // green's endpoints as seen by each host
		older              bool   // host b runs an older release
		want               string // a part of the error
	}{
		{greenOnA: "", greenOnB: greenPod, want: "shop/web (green: no ready endpoint)"},
		{greenOnA: greenPod, greenOnB: "", want: "host b cannot apply the change: these Services"},
		{greenOnA: greenPod, greenOnB: greenPod, older: true, want: "older release"},
		// With blue's endpoints, green also gets blue's UID, as if green's kubeconfig pointed to blue by mistake. The gateway ignores all objects
		// of such a duplicate, so green seems to lack the Service.
		{greenOnA: bluePod, greenOnB: bluePod, want: "green: no such Service"},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := newEdgeHost(t, "a", c.greenOnA)
			a.partner = newEdgeHost(t, "b", c.greenOnB)
			a.partner.runsOlderRelease = c.older
			shift := Shift{Percent: map[string]int{"green": 100}}
			if _, err := a.Shift(t.Context(), shift); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Fatalf("got %v, want a refusal with %q", err, c.want)
			}
			a.wantGreenWeight(t, 0)
			a.partner.wantGreenWeight(t, 0)
			shift.Force = true
			if _, err := a.Shift(t.Context(), shift); err != nil {
				t.Fatal(err)
			}
			a.wantGreenWeight(t, 100)
		})
	}
}

// If green is removed and added again on one host, the partner restores its share. If that happens on both hosts, green counts as a
// new cluster, and gets no traffic.
func TestARebuiltClusterInheritsNoTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEdgeHost(t, "a", greenPod)
		a.partner = newEdgeHost(t, "b", greenPod)
		a.shiftToGreen(t, 30)

		a.removeAndAddGreen() // by mistake, on one host
		a.exchangeRecord(t.Context())
		a.wantGreenWeight(t, 30)

		a.removeAndAddGreen()
		a.partner.removeAndAddGreen()
		a.exchangeRecord(t.Context())
		a.wantGreenWeight(t, 0)
		a.partner.wantGreenWeight(t, 0)
	})
}

func TestAShiftAppliesAlthoughItCannotBeStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEdgeHost(t, "a", greenPod)
		// Replace the folder with a file, so that nothing can be written into it.
		if err := os.RemoveAll(Folder(a.config.StateDir)); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(Folder(a.config.StateDir), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		a.shiftToGreen(t, 100)
		a.wantGreenWeight(t, 100)
		if problems := strings.Join(a.clusterStatuses()[greenIndex].Problems, "\n"); !strings.Contains(problems, "cannot be stored") {
			t.Errorf("the status does not report it: %q", problems)
		}
	})
}

func TestADamagedRecordIsAProblemUntilItIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEdgeHost(t, "a", greenPod)
		b := newEdgeHost(t, "b", greenPod)
		if err := os.WriteFile(recordFile(b.config.StateDir), []byte("{"), 0o600); err != nil {
			t.Fatal(err)
		}
		b.boot(t, "b")
		b.boot(t, "b") // the problem must also survive a second restart
		a.partner = b
		// The problem with the record is reported for the home cluster, blue.
		if got := a.Overview(t.Context()).Hosts[0].Warnings; len(got) != 1 || !strings.Contains(got[0], "problem with cluster blue") {
			t.Errorf("the partner's warnings are %q, and its problems %q", got, b.clusterStatuses()[blueIndex].Problems)
		}
		a.shiftToGreen(t, 10) // replaces the damaged record on host b
		if got := b.clusterStatuses()[blueIndex].Problems; len(got) > 0 {
			t.Errorf("the problem has stayed: %q", got)
		}
	})
}

// Green gets all traffic, and blue becomes a standby, which serves only the Services that no other cluster can serve. Green has no
// endpoints, so blue still serves shop/web and must not count as drained.
func TestAStandbyThatServesAloneHasNotDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEdgeHost(t, "a", "")
		if _, err := a.Shift(t.Context(), Shift{Percent: map[string]int{"green": 100}, Standby: []string{"blue"}}); err != nil {
			t.Fatal(err)
		}
		if _, err := a.drainStatus(t.Context(), drainInput{Name: "blue"}); err == nil || !strings.Contains(err.Error(), "can serve shop/web") {
			t.Errorf("got %v, want an error that names shop/web", err)
		}
	})
}

// While host b is down, host a moves all traffic and the home to green, and then drops the list of clusters from its configuration.
// When b returns with the old configuration, it must learn that blue is no longer in use.
func TestAHostThatMissedTheWholeMoveLearnsItsResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEdgeHost(t, "a", greenPod)
		b := newEdgeHost(t, "b", greenPod)
		a.shiftToGreen(t, 100)
		err := a.Update(t.Context(), func(r *Record) error {
			r.Home = "green"
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		a.configure(&config.Config{StateDir: a.config.StateDir})
		b.partner = a
		b.exchangeRecord(t.Context())
		r := b.Record()
		defaultShares := r.sharesIn("", b.config.Clusters) // "" asks for the shares of namespaces that have no shift of their own
		if r.Home != "green" || defaultShares["blue"].InUse() {
			t.Errorf("the host returns to blue: %+v", r)
		}

		// Host a gets the list of clusters back. That starts a new migration, in which green has no traffic yet.
		a.configure(&a.config)
		a.wantGreenWeight(t, 0)
	})
}

func TestAClusterWithAShareCannotBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEdgeHost(t, "a", greenPod)
		for _, percent := range []int{50, 0} {
			a.shiftToGreen(t, percent)
			const noFileName = ""
			withoutClusters := config.Config{}
			err := a.CheckReload(noFileName, withoutClusters)
			wantRefused := percent > 0
			if refused := err != nil; refused != wantRefused {
				t.Errorf("with %d%% for green, its removal gives %v", percent, err)
			}
		}
	})
}
