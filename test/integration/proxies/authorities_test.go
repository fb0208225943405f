package proxies_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// edgeWithSystemTrust prepares a gateway with a route whose BackendTLSPolicy trusts the system's CAs. The pod's certificate comes from
// a private CA, which is written to caFile. The gateway is not started yet.
func edgeWithSystemTrust(t *testing.T) (e edge, caFile string) {
	t.Helper()
	ca := testcert.Issue(nil, "company")
	pod := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	pod.TLS = &tls.Config{Certificates: []tls.Certificate{*testcert.Issue(ca, "pod", "pod.test")}}
	pod.StartTLS()
	t.Cleanup(pod.Close)

	const nginxWorkers = 2
	e = newEdge(t, nginxWorkers)
	// Keep the test machine's SSL_CERT_FILE and SSL_CERT_DIR from changing which CAs the daemon trusts.
	e.Env = slices.DeleteFunc(e.Env, func(variable string) bool { return strings.HasPrefix(variable, "SSL_CERT_") })
	// A concurrency limit of 1 selects the nginx upstream without keepalive, which must verify the pod's certificate too.
	service := product.Service{Name: "app", Namespace: "app", Annotations: oneAtATime}
	e.Write("app.yaml", service.At(pod.Listener.Addr().String()), e.httpRoute(t, "app", ""),
		`{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: app, namespace: app},
 spec: {targetRefs: [{group: "", kind: Service, name: app}], validation: {hostname: pod.test, wellKnownCACertificates: System}}}`)
	caFile = e.Path("ca.pem")
	product.Must(t, os.WriteFile(caFile, testcert.CertificatePEM(ca), 0o644))
	return e, caFile
}

// nginx must trust the same system CAs as the headgate daemon, whatever its own OpenSSL build uses by default.
func TestTheProxyTrustsTheAuthoritiesOfTheDaemon(t *testing.T) {
	t.Parallel()
	expect := func(t *testing.T, e edge, status int) {
		t.Helper()
		e.Settle(t)
		product.Must(t, e.client.Get(t.Context(), "https://app.test/").Expect(status))
	}
	t.Run("the bundle of the distribution", func(t *testing.T) {
		needs.OrSkip(t, needs.Root(), needs.Programs("unshare"))
		e, caFile := edgeWithSystemTrust(t)
		// Replace the system's CA bundle in a private mount namespace. In the script, $0 is caFile, and "$@" is `headgate run`.
		const withOwnBundle = `mount --bind "$0" /etc/ssl/certs/ca-certificates.crt && exec "$@"`
		e.Cmd = exec.Command("unshare", append([]string{"--mount", "sh", "-c", withOwnBundle, caFile}, e.Command("run").Args...)...)
		e.Cmd.Env = e.Env
		e.Cmd.Stderr = e.Log
		product.Must(t, e.Cmd.Start())
		expect(t, e, http.StatusOK)
	})
	t.Run("SSL_CERT_FILE", func(t *testing.T) {
		e, caFile := edgeWithSystemTrust(t)
		e.Env = append(e.Env, "SSL_CERT_FILE="+caFile)
		e.Start()
		expect(t, e, http.StatusOK)
	})
	t.Run("no other authority", func(t *testing.T) {
		e, _ := edgeWithSystemTrust(t)
		e.Start()
		expect(t, e, http.StatusBadGateway)
	})
}

func TestOnlyAChangeOfLoadedAuthoritiesReplacesNginx(t *testing.T) {
	t.Parallel()
	e, caFile := edgeWithSystemTrust(t)
	company, other := product.Read(t, caFile), string(testcert.CertificatePEM(testcert.Issue(nil, "other")))
	e.Env = append(e.Env, "SSL_CERT_FILE="+caFile)
	e.Start()
	e.Settle(t)
	install := func(bundle string) {
		product.Must(t, os.WriteFile(caFile+".new", []byte(bundle), 0o644))
		product.Must(t, os.Rename(caFile+".new", caFile))
	}
	expectUpToDate := func(bundle string) {
		t.Helper()
		install(bundle)
		report := strings.ReplaceAll(e.queryControlSocket(t, "/v1/files").Body, `\/`, "/")
		if !strings.Contains(report, fmt.Sprintf("%q:false", caFile)) {
			t.Errorf("nginx would be replaced needlessly: %s", report)
		}
	}
	awaitStatus := func(status int) {
		t.Helper()
		product.Eventually(t, func() error { return e.client.Get(t.Context(), "https://app.test/").Expect(status) })
	}
	expectUpToDate(company + other) // no worker has needed the bundle yet
	awaitStatus(http.StatusOK)
	expectUpToDate(company + other) // a new file with the same content

	install(other)
	awaitStatus(http.StatusBadGateway)
	install(company)
	awaitStatus(http.StatusOK)
}
