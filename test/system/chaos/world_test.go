package chaos

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/api/admin"
	"headgate/sync/nginx/statelog"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// environment is the fixture of a chaos scenario: a real API server, and a gateway that reads its objects from that server.
type world struct {
	*gateway
	cluster    *apiserver.Cluster
	api        *apiProxy // injects faults between the daemon and the API server
	kubeconfig string    // the path of the daemon's kubeconfig
	changes    int       // the number of calls of applyChange
	present    string    // the Ingress that applyChange created last, if any
}

// The addresses of the backends. They are local in the test's network namespace.
// Loopback addresses would not work, because the API server rejects them in EndpointSlices.
const (
	backendA = "10.244.0.1:8080"
	backendB = "10.244.0.2:8080"
	backendF = "10.244.0.3:8080"
)

// permanentTargets returns the requests of the client load. Their Ingresses exist in every scenario.
func always() []target {
	return []target{{"http://plain.test/", "a"}, {"https://tls.test/", "a"}}
}

func newWorld(t *testing.T, rate int) *world {
	t.Helper()
	w := &world{cluster: apiserver.Start(t), kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	w.api = startAPIProxy(t, w.cluster)
	w.gateway = newGateway(t, rate, `
manifests: []
kubeconfig: "`+w.kubeconfig+`"
proxy: {mode: managed, workerProcesses: 2}
publish: {addresses: [192.0.2.1]}
`)
	w.cluster.Apply(t, product.Read(t, "../../../packaging/rbac.yaml"))
	w.cluster.Apply(t, objects(certificate(t, "tls.test", time.Now().Add(-time.Hour))))
	w.replaceKubeconfig(w.api.kubeconfig(w.token("headgate")))
	w.start()
	w.Await(w.t, "served for the first time", well)
	for _, a := range always() {
		w.serves(a)
	}
	return w
}

// baseManifests returns the objects that exist in every scenario.
func objects(c *tls.Certificate) string {
	return product.Class("headgate") + product.Service{Name: "a"}.At(backendA) + product.Service{Name: "b"}.At(backendB) +
		product.TLSSecret("tls", c) + "---" + ingress("plain", "plain.test", "a") + `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: tls}
spec:
  ingressClassName: headgate
  tls: [{hosts: [tls.test], secretName: tls}]
  rules: [{host: tls.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]
`
}

func ingress(name, host, service string) string {
	return fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %s}
spec:
  ingressClassName: headgate
  rules: [{host: %s, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}]}}]
`, name, host, service)
}

// newCertificate returns a self-signed certificate that is valid for a day from notBefore.
func certificate(t *testing.T, host string, notBefore time.Time) *tls.Certificate {
	t.Helper()
	return product.Sign(t, nil, nil, &x509.Certificate{
		Subject: pkix.Name{CommonName: host}, DNSNames: []string{host}, NotBefore: notBefore, NotAfter: notBefore.Add(24 * time.Hour),
	})
}

// serveBackend starts a backend that responds with its name. It delays each response by 5 ms, so that some requests are always in
// flight. On a WebSocket, it echoes what it receives.
func serveBackend(t *testing.T, address, name string) {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	product.Must(t, err)
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") == "websocket" {
			echoWebSocket(w, r)
			return
		}
		select {
		case <-time.After(5 * time.Millisecond):
		case <-r.Context().Done():
		}
		_, _ = io.WriteString(w, name)
	})}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
}

// startDefaultLoad starts sending requests to permanentTargets.
func (w *world) load() *traffic { return w.startLoad(always()...) }

// applyChange creates an Ingress with a new hostname, and deletes the Ingress of the previous call.
// Scenarios use it to check that updates from the cluster still reach nginx.
func (w *world) change() {
	w.t.Helper()
	w.changes++
	before := w.present
	w.present = ingress(fmt.Sprintf("change-%d", w.changes), w.changeHost(), "b")
	w.cluster.Apply(w.t, w.present)
	if before != "" {
		w.cluster.Delete(w.t, before)
	}
}

func (w *world) changeHost() string { return fmt.Sprintf("change-%d.test", w.changes) }

// awaitChangeServed waits until the hostname of the last applyChange is served, and the previous hostname gets 404.
func (w *world) changeServed() {
	w.t.Helper()
	w.serves(target{"http://" + w.changeHost() + "/", "b"})
	if w.changes > 1 {
		w.awaitCode(fmt.Sprintf("http://change-%d.test/", w.changes-1), http.StatusNotFound)
	}
}

// assertRecovered runs after each scenario. It applies a change, and checks that the change reaches the daemon, every nginx worker and
// the state log on disk. It also checks that no stray nginx process is left.
func (w *world) settled() {
	w.t.Helper()
	if w.t.Failed() {
		return
	}
	w.change()
	w.changeServed()
	s := w.Await(w.t, "all is well again", well)
	w.everyWorker(s)
	w.sameOnDisk()
	w.processes(s)
}

// awaitWorkersUpToDate sends requests until every active nginx worker reports the latest revision of the configuration.
func (w *world) everyWorker(s admin.Status) {
	w.t.Helper()
	product.Eventually(w.t, func() error {
		if _, err := w.answers(always()[0].url); err != nil {
			return err
		}
		now, err := w.proxyState()
		if err != nil {
			return err
		}
		if now.Revision < s.Revision.Applied || now.Generation != s.Proxy.Generation {
			return fmt.Errorf("nginx has revision %d of %s, the daemon %d of %s", now.Revision, now.Generation, s.Revision.Applied, s.Proxy.Generation)
		}
		living := w.workers()
		if len(living) != 2 {
			return fmt.Errorf("want two workers: %v", w.nginx())
		}
		for _, pid := range living {
			if err := caughtUp(now.Workers, pid, now.Revision); err != nil {
				return err
			}
		}
		return nil
	})
}

// awaitStateLogInSync waits until the state log, which nginx would load after a restart, equals the state in nginx's memory.
// The state consists of values ("bodies"), which are stored under their hashes, and of names that point to those hashes.
func (w *world) sameOnDisk() {
	w.t.Helper()
	product.Eventually(w.t, func() error {
		text, err := os.ReadFile(filepath.Join(w.StateDir, "state.log"))
		if err != nil {
			return err
		}
		// Open a copy, because the daemon is still using the original.
		twin := filepath.Join(w.t.TempDir(), "state.log")
		if err := os.WriteFile(twin, text, 0o600); err != nil {
			return err
		}
		log, found := statelog.Open(statelog.Config{Path: twin})
		defer func() { _ = log.Close() }()
		if found.CutBytes > 0 || found.Refused != nil {
			return fmt.Errorf("the state log is damaged: %+v", found)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		keys, err := w.control.Keys(ctx)
		if err != nil {
			return err
		}
		held, bodies := log.Held()
		if !maps.Equal(held, keys.Pointers) {
			return fmt.Errorf("on disk %v, in nginx %v", held, keys.Pointers)
		}
		if have := slices.Sorted(slices.Values(keys.Bodies)); !slices.Equal(have, slices.Sorted(maps.Keys(bodies))) {
			return fmt.Errorf("bodies on disk %v, in nginx %v", slices.Sorted(maps.Keys(bodies)), have)
		}
		return nil
	})
}

// awaitNoStrayProcesses waits until the daemon's nginx master is the only master, and all active workers are its children.
func (w *world) processes(s admin.Status) {
	w.t.Helper()
	product.Eventually(w.t, func() error {
		all := w.nginx()
		for _, p := range all {
			if p.master() && p.pid != s.Proxy.MasterPID || p.worker() && p.parent != s.Proxy.MasterPID {
				return fmt.Errorf("nginx processes %v, the daemon's master is %d", all, s.Proxy.MasterPID)
			}
		}
		return nil
	})
}

// awaitIngressStatus waits until the daemon has written its address to the status of the Ingress that applyChange created last.
func (w *world) published() {
	w.t.Helper()
	product.Eventually(w.t, func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		defer cancel()
		in, err := w.cluster.Client.NetworkingV1().Ingresses("default").Get(ctx, fmt.Sprintf("change-%d", w.changes), metav1.GetOptions{})
		if err != nil {
			return err
		}
		if list := in.Status.LoadBalancer.Ingress; len(list) != 1 || list[0].IP != "192.0.2.1" {
			return fmt.Errorf("status of %s: %v", in.Name, list)
		}
		return nil
	})
}

// newToken returns a new token for a ServiceAccount in the namespace headgate-system.
func (w *world) token(account string) string {
	w.t.Helper()
	return tokenIn(w.t, w.cluster.ServiceAccountKubeconfig(w.t, "headgate-system", account))
}
