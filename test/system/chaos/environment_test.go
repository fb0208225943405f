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
	"headgate/test/kit/testcert"
)

// environment is the fixture of a chaos scenario: a real API server, and a gateway that reads its objects from that server.
type environment struct {
	*gateway
	cluster     *apiserver.Cluster
	api         *apiProxy // injects faults between the daemon and the API server
	kubeconfig  string    // the path of the daemon's kubeconfig
	changeCount int       // the number of calls of applyChange
	lastChange  string    // the Ingress that applyChange created last, if any
}

// The addresses of the backends. They are local in the test's network namespace.
// Loopback addresses would not work, because the API server rejects them in EndpointSlices.
const (
	backendA = "10.244.0.1:8080"
	backendB = "10.244.0.2:8080"
	backendF = "10.244.0.3:8080"
)

// permanentTargets returns the requests of the client load. Their Ingresses exist in every scenario.
func permanentTargets() []target {
	return []target{{url: "http://plain.test/", wantBody: "a"}, {url: "https://tls.test/", wantBody: "a"}}
}

func newEnvironment(t *testing.T, rate int) *environment {
	t.Helper()
	env := &environment{cluster: apiserver.Start(t), kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	env.api = startAPIProxy(t, env.cluster)
	env.gateway = newGateway(t, rate, `
manifests: []
kubeconfig: "`+env.kubeconfig+`"
proxy: {mode: managed, workerProcesses: 2}
publish: {addresses: [192.0.2.1]}
`)
	env.cluster.Apply(t, product.Read(t, "../../../packaging/rbac.yaml"))
	certificate := newCertificate(t, "tls.test", time.Now().Add(-time.Hour))
	env.cluster.Apply(t, baseManifests(certificate))
	env.replaceKubeconfig(env.api.kubeconfig(env.newToken("headgate")))
	env.startDaemon()
	env.Await(env.t, "served for the first time", isHealthy)
	for _, expected := range permanentTargets() {
		env.awaitServed(expected)
	}
	return env
}

func baseManifests(cert *tls.Certificate) string {
	return product.Class("headgate") + product.Service{Name: "a"}.At(backendA) + product.Service{Name: "b"}.At(backendB) +
		product.TLSSecret("tls", cert) + "---" + ingress("plain", "plain.test", "a") + `---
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

func newCertificate(t *testing.T, host string, notBefore time.Time) *tls.Certificate {
	t.Helper()
	return testcert.Sign(nil, nil, &x509.Certificate{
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

func (e *environment) startDefaultLoad() *traffic { return e.startLoad(permanentTargets()...) }

// applyChange creates an Ingress with a new hostname, and deletes the Ingress of the previous call.
// Scenarios use it to check that updates from the cluster still reach nginx.
func (e *environment) applyChange() {
	e.t.Helper()
	e.changeCount++
	previous := e.lastChange
	e.lastChange = ingress(fmt.Sprintf("change-%d", e.changeCount), e.lastChangeHost(), "b")
	e.cluster.Apply(e.t, e.lastChange)
	if previous != "" {
		e.cluster.Delete(e.t, previous)
	}
}

func (e *environment) lastChangeHost() string { return fmt.Sprintf("change-%d.test", e.changeCount) }

func (e *environment) awaitChangeServed() {
	e.t.Helper()
	e.awaitServed(target{url: "http://" + e.lastChangeHost() + "/", wantBody: "b"})
	if e.changeCount > 1 {
		e.awaitStatusCode(fmt.Sprintf("http://change-%d.test/", e.changeCount-1), http.StatusNotFound)
	}
}

// assertRecovered runs after each scenario. It applies a change, and checks that the change reaches the daemon, every nginx worker and
// the state log on disk. It also checks that no stray nginx process is left.
func (e *environment) assertRecovered() {
	e.t.Helper()
	if e.t.Failed() {
		return
	}
	e.applyChange()
	e.awaitChangeServed()
	status := e.Await(e.t, "all is well again", isHealthy)
	e.awaitWorkersUpToDate(status)
	e.awaitStateLogInSync()
	e.awaitNoStrayProcesses(status)
}

// awaitWorkersUpToDate sends requests until every active nginx worker reports the latest revision of the configuration.
func (e *environment) awaitWorkersUpToDate(status admin.Status) {
	e.t.Helper()
	product.Eventually(e.t, func() error {
		if _, err := e.getStatusCode(permanentTargets()[0].url); err != nil {
			return err
		}
		nginxState, err := e.proxyState()
		if err != nil {
			return err
		}
		if nginxState.Revision < status.Revision.Applied || nginxState.Generation != status.Proxy.Generation {
			return fmt.Errorf("nginx has revision %d of %s, the daemon %d of %s",
				nginxState.Revision, nginxState.Generation, status.Revision.Applied, status.Proxy.Generation)
		}
		pids := e.workerPIDs()
		if len(pids) != 2 {
			return fmt.Errorf("want two workers: %v", e.nginxProcesses())
		}
		for _, pid := range pids {
			if err := checkWorkerRevision(nginxState.Workers, pid, nginxState.Revision); err != nil {
				return err
			}
		}
		return nil
	})
}

// awaitStateLogInSync waits until the state log, the file that nginx would load after a restart, equals the state in nginx's memory.
func (e *environment) awaitStateLogInSync() {
	e.t.Helper()
	product.Eventually(e.t, func() error {
		text, err := os.ReadFile(filepath.Join(e.StateDir, "state.log"))
		if err != nil {
			return err
		}
		// Open a copy, because the daemon is still using the original.
		copyPath := filepath.Join(e.t.TempDir(), "state.log")
		if err := os.WriteFile(copyPath, text, 0o600); err != nil {
			return err
		}
		log, recovery := statelog.Open(statelog.Config{Path: copyPath})
		defer func() { _ = log.Close() }()
		if recovery.CutBytes > 0 || recovery.FormatErr != nil { // Open cuts a damaged end off the log
			return fmt.Errorf("the state log is damaged: %+v", recovery)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		nginxKeys, err := e.control.Keys(ctx)
		if err != nil {
			return err
		}
		diskPointers, diskBodySizes := log.PointersAndSizes()
		if !maps.Equal(diskPointers, nginxKeys.Pointers) {
			return fmt.Errorf("on disk %v, in nginx %v", diskPointers, nginxKeys.Pointers)
		}
		onDisk := slices.Sorted(maps.Keys(diskBodySizes))
		inNginx := slices.Sorted(slices.Values(nginxKeys.Bodies))
		if !slices.Equal(onDisk, inNginx) {
			return fmt.Errorf("bodies on disk %v, in nginx %v", onDisk, inNginx)
		}
		return nil
	})
}

func (e *environment) awaitNoStrayProcesses(status admin.Status) {
	e.t.Helper()
	product.Eventually(e.t, func() error {
		all := e.nginxProcesses()
		for _, p := range all {
			isStrayMaster := p.isMaster() && p.pid != status.Proxy.MasterPID
			isStrayWorker := p.isActiveWorker() && p.parent != status.Proxy.MasterPID
			if isStrayMaster || isStrayWorker {
				return fmt.Errorf("nginx processes %v, the daemon's master is %d", all, status.Proxy.MasterPID)
			}
		}
		return nil
	})
}

func (e *environment) awaitIngressStatus() {
	e.t.Helper()
	product.Eventually(e.t, func() error {
		ctx, cancel := context.WithTimeout(e.t.Context(), 5*time.Second)
		defer cancel()
		object, err := e.cluster.Client.NetworkingV1().Ingresses("default").Get(ctx, fmt.Sprintf("change-%d", e.changeCount), metav1.GetOptions{})
		if err != nil {
			return err
		}
		if list := object.Status.LoadBalancer.Ingress; len(list) != 1 || list[0].IP != "192.0.2.1" {
			return fmt.Errorf("status of %s: %v", object.Name, list)
		}
		return nil
	})
}

func (e *environment) newToken(account string) string {
	e.t.Helper()
	return readToken(e.t, e.cluster.ServiceAccountKubeconfig(e.t, "headgate-system", account))
}
