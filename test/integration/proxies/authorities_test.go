package proxies_test

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// edgeWithSystemTrust prepares a route whose BackendTLSPolicy trusts the host's authorities. It returns the file of the pod's CA.
func edgeWithSystemTrust(t *testing.T) (e edge, caFile string) {
	t.Helper()
	ca := product.Issue(t, nil, "company")
	pod := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	pod.TLS = &tls.Config{Certificates: []tls.Certificate{*product.Issue(t, ca, "pod", "pod.test")}}
	pod.StartTLS()
	t.Cleanup(pod.Close)

	e = newEdge(t, 2)
	e.Env = slices.DeleteFunc(e.Env, func(variable string) bool { return strings.HasPrefix(variable, "SSL_CERT_") })
	// The limit makes the request use the pool that keeps no connections, where the pod must be verified as well.
	service := product.Service{Name: "app", Namespace: "app", Annotations: oneAtATime}
	e.Write("app.yaml", service.At(pod.Listener.Addr().String()), e.httpRoute(t, "app", ""),
		`{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: app, namespace: app},
 spec: {targetRefs: [{group: "", kind: Service, name: app}], validation: {hostname: pod.test, wellKnownCACertificates: System}}}`)
	caFile = e.Path("ca.pem")
	product.Must(t, os.WriteFile(caFile, product.CertificatePEM(ca), 0o644))
	return e, caFile
}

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
