// Package cluster tests headgate's Kubernetes clients against a real API server. The main ones are kubewatch.Source, which watches
// objects and provides snapshots of them, and kubestatus.Writer, which writes statuses and Events.
package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/client-go/kubernetes"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
	"headgate/sync/status/kubestatus"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

func TestMain(m *testing.M) {
	kubewatch.RouteKlog(slog.New(slog.DiscardHandler)) // silences client-go's own log
	apiserver.Main(m, product.Headgate)
}

func newTestLogger(t *testing.T, logs *testlog.Buffer) *slog.Logger {
	t.Helper()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of %s:\n%s", t.Name(), logs)
		}
	})
	return slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

func runInBackground(t *testing.T, run func(context.Context) error) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		select {
		case err := <-ended:
			if err != nil {
				t.Errorf("Run: %v", err)
			}
		case <-time.After(time.Minute):
			t.Error("Run does not end")
		}
	})
	t.Cleanup(stop)
	return stop
}

func startSource(t *testing.T, config kubewatch.Config) (*kubewatch.Source, *testlog.Buffer) {
	t.Helper()
	logs := &testlog.Buffer{}
	config.Logger = newTestLogger(t, logs)
	source, err := kubewatch.New(config)
	product.Must(t, err)
	runInBackground(t, source.Run)
	return source, logs
}

func awaitCurrentSnapshot(t *testing.T, source *kubewatch.Source) *snapshot.Snapshot {
	t.Helper()
	var s *snapshot.Snapshot
	product.Eventually(t, func() error {
		var ok bool
		s, ok = source.Snapshot()
		if !ok {
			return fmt.Errorf("not complete: %+v", source.Health())
		}
		return nil
	})
	return s
}

func awaitSnapshot(t *testing.T, source *kubewatch.Source, check func(*snapshot.Snapshot) error) *snapshot.Snapshot {
	t.Helper()
	var s *snapshot.Snapshot
	product.Eventually(t, func() error {
		var ok bool
		s, ok = source.Snapshot()
		if !ok {
			return fmt.Errorf("not complete: %+v", source.Health())
		}
		return check(s)
	})
	return s
}

func ingress(namespace, name, host string) string {
	return fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: %s, name: %s}
spec:
  ingressClassName: headgate
  rules:
  - host: %s
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
`, namespace, name, host)
}

func findIngress(s *snapshot.Snapshot, namespace, name string) *snapshot.Ingress {
	for _, i := range s.Ingresses {
		if i.Namespace == namespace && i.Name == name {
			return i
		}
	}
	return nil
}

func firstRuleHost(i *snapshot.Ingress) string {
	if i == nil || len(i.Spec.Rules) == 0 {
		return ""
	}
	return i.Spec.Rules[0].Host
}

func hasHost(namespace, name, want string) func(*snapshot.Snapshot) error {
	return func(s *snapshot.Snapshot) error {
		if got := firstRuleHost(findIngress(s, namespace, name)); got != want {
			return fmt.Errorf("host of %s/%s is %q, want %q", namespace, name, got, want)
		}
		return nil
	}
}

func applyShippedRoles(t *testing.T, c *apiserver.Cluster) string {
	t.Helper()
	c.Apply(t, product.Read(t, "../../../packaging/rbac.yaml"))
	kubeconfig := c.ServiceAccountKubeconfig(t, "headgate-system", "headgate")
	neededRules := rbac.Rules(defaultRoleOptions())
	awaitRoles(t, kubeconfig, neededRules)
	return kubeconfig
}

func copyKubeconfig(t *testing.T, from string) string {
	t.Helper()
	to := filepath.Join(t.TempDir(), "kubeconfig")
	product.Replace(t, to, product.Read(t, from))
	return to
}

// edgeHost is a minimal stand-in for the daemon: it passes the snapshots of a source to a status writer, and treats every Ingress of
// the class "headgate" as served.
type edgeHost struct {
	source     *kubewatch.Source
	writer     *kubestatus.Writer
	log        *testlog.Buffer
	stopWriter func()

	mu        sync.Mutex
	problems  []problem.Problem
	classless []snapshot.Key // Ingresses that are served although they have no class
	wake      chan struct{}  // tells the loop that problems or classless has changed
}

func startEdgeHost(t *testing.T, kubeconfig, identity string, change func(*kubestatus.Config)) *edgeHost {
	t.Helper()
	return startEdgeHostWithConfig(t, kubewatch.Config{Kubeconfig: kubeconfig, Version: "test"}, identity, change)
}

func startEdgeHostWithConfig(t *testing.T, watchConfig kubewatch.Config, identity string, change func(*kubestatus.Config)) *edgeHost {
	t.Helper()
	e := &edgeHost{wake: make(chan struct{}, 1)}
	e.source, e.log = startSource(t, watchConfig)
	awaitCurrentSnapshot(t, e.source)
	config := kubestatus.Config{
		Client:        func() kubernetes.Interface { return e.source.Client() },
		Addresses:     []string{"192.0.2.10", "edge.example.org"},
		Identity:      identity,
		LeaseDuration: 15 * time.Second, RenewDeadline: 10 * time.Second, RetryPeriod: 500 * time.Millisecond,
		Logger: slog.New(slog.NewTextHandler(e.log, &slog.HandlerOptions{Level: slog.LevelDebug})),
	}
	if change != nil {
		change(&config)
	}
	var err error
	if e.writer, err = kubestatus.New(config); err != nil {
		t.Fatal(err)
	}
	e.stopWriter = runInBackground(t, e.writer.Run)
	runInBackground(t, e.feedWriter)
	return e
}

func (e *edgeHost) feedWriter(ctx context.Context) error {
	for {
		s, ok := e.source.Snapshot()
		if ok {
			var served []snapshot.Key
			for _, i := range s.Ingresses {
				if i.Spec.IngressClassName != nil && *i.Spec.IngressClassName == "headgate" {
					served = append(served, i.Key)
				}
			}
			e.mu.Lock()
			problems, classless := e.problems, e.classless
			e.mu.Unlock()
			e.writer.Update(kubestatus.Desired{Snapshot: s, ServedIngresses: served, Problems: problems, Classless: classless})
		}
		select {
		case <-ctx.Done():
			return nil
		case <-e.source.Changed():
		case <-e.wake:
		}
	}
}

func (e *edgeHost) setProblems(list ...problem.Problem) {
	e.update(func() { e.problems = list })
}

func (e *edgeHost) update(change func()) {
	e.mu.Lock()
	change()
	e.mu.Unlock()
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

func (e *edgeHost) awaitLeadership(t *testing.T) {
	t.Helper()
	product.Eventually(t, func() error {
		if log := e.log.String(); strings.LastIndex(log, "this host writes status") <= strings.LastIndex(log, "this host no longer writes") {
			return fmt.Errorf("%s does not lead", e.writer.Identity())
		}
		return nil
	})
}
