package monitoring

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"headgate/internal/textfile"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// noResponse is the status of a request whose connection or TLS handshake failed.
const noResponse = 0

const (
	exitOK         = 0
	exitFailure    = 1
	exitWrongUsage = 3
)

func (h *host) newScraper(t *testing.T, serverName string, certificate *tls.Certificate, flags ...string) http.RoundTripper {
	t.Helper()
	c := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: serverName}
	args := append([]string{"scrape-config", "--format", "certificate"}, flags...)
	c.RootCAs.AppendCertsFromPEM([]byte(h.runCLI(t, exitOK, args...)))
	if certificate != nil {
		c.Certificates = []tls.Certificate{*certificate}
	}
	client := httpclient.Client{TLS: c, Gzip: true}.Transport()
	t.Cleanup(client.CloseIdleConnections)
	return client
}

func get(t *testing.T, wantStatus int, client http.RoundTripper, url, token string) string {
	t.Helper()
	request := httpclient.Request{URL: url, Via: client}
	if token != "" {
		request.Header = []string{"Authorization: Bearer " + token}
	}
	got := httpclient.Client{Gzip: true}.Do(t.Context(), request)
	leaksMetrics := wantStatus != http.StatusOK && strings.Contains(got.Body, "headgate_")
	if got.Status != wantStatus || leaksMetrics {
		t.Fatalf("%s: got %+v, want status %d", url, got, wantStatus)
	}
	return got.Body
}

// The remote metrics listener requires TLS, an allowed client address, and either a token or a client certificate.
// The test writes its PEM files with a byte order mark, as editors on Windows do.
func TestRemoteMetricsAccessControl(t *testing.T) {
	t.Parallel()
	const generatedCertName = "headgate.invalid" // the name in the server certificate that headgate generates by default
	h := newHost(t)
	dashboard := product.FreeAddress(t)
	configuredToken := strings.Repeat("fleet", 8)
	url := "https://" + h.remoteAddress + "/metrics"
	configure := func(remote string) {
		const noOtherMetricsFields = ""
		dashboardSection := fmt.Sprintf("dashboard: {listen: %q, tokens: [{name: fleet, role: metrics, sha256: %x}]}",
			dashboard, sha256.Sum256([]byte(configuredToken)))
		h.configure(remote, noOtherMetricsFields, dashboardSection)
	}
	authority := testcert.Issue(nil, "clients")
	clientCAFile := h.writeFile(t, "clients.crt", textfile.BOM+string(testcert.CertificatePEM(authority)))
	configure("allow: [127.0.0.0/8], clientCAFile: " + clientCAFile)
	h.Start()
	h.Settle(t)
	withoutCert := h.newScraper(t, generatedCertName, nil)

	token := h.runCLI(t, exitOK, "token", "create", "prometheus", "--role", "metrics")
	body := get(t, 200, withoutCert, url, token)
	if !strings.Contains(body, "\nheadgate_proxy_up 1\n") || strings.Contains(body, "nginx_ingress_controller") {
		t.Errorf("want our metrics, and none of ingress-nginx:\n%s", body)
	}
	get(t, 200, withoutCert, url, configuredToken)
	assertContains(t, get(t, 401, withoutCert, url, ""), "headgate token create")
	get(t, 401, withoutCert, url, token+"x")
	// The listener refuses plain HTTP and has no admin API. The dashboard has that API, but denies it to a token with the role "metrics".
	get(t, 400, withoutCert, "http://"+h.remoteAddress+"/metrics", token)
	get(t, 404, withoutCert, "https://"+h.remoteAddress+"/api/v1/status", token)
	get(t, 403, withoutCert, "http://"+dashboard+"/api/v1/status", token)
	// `headgate dashboard` prints a login link, and must refuse to make one for that role.
	assertContains(t, h.runCLI(t, exitWrongUsage, "dashboard", "--role", "metrics"), "write viewer or admin")
	h.runCLI(t, exitOK, "token", "revoke", "prometheus")
	get(t, 401, withoutCert, url, token)

	withCert := h.newScraper(t, generatedCertName, testcert.Issue(authority, "prometheus", "prometheus.test"))
	get(t, 200, withCert, url, "")
	// These certificates have another issuer of the same name, are expired, or are only valid for servers.
	for _, refused := range []*tls.Certificate{
		testcert.Issue(testcert.Issue(nil, "clients"), "prometheus", "prometheus.test"),
		testcert.Sign(authority, nil, &x509.Certificate{NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: time.Now().Add(-time.Hour)}),
		testcert.Sign(authority, nil, &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}),
	} {
		get(t, 401, h.newScraper(t, generatedCertName, refused), url, "")
	}
	// promtool must accept the generated configuration. It requires the client certificate's files to exist.
	h.writeFile(t, "headgate-metrics.crt", string(testcert.CertificatePEM(authority)))
	h.writeFile(t, "headgate-metrics.key", string(testcert.KeyPEM(authority)))
	scrapeConfig := h.runCLI(t, exitOK, "scrape-config", "--format", "prometheus", "--client-certificate")
	promtool(t, "check", "config", h.writeFile(t, "prometheus.yml", "scrape_configs:\n"+scrapeConfig))
	// A broken CA file rejects client certificates, but tokens keep working.
	h.writeFile(t, "clients.crt", "emptied")
	get(t, 401, withCert, url, "")
	get(t, 200, withoutCert, url, configuredToken)
	assertContains(t, h.runCLI(t, exitFailure, "scrape-config"), "metrics.remote.clientCAFile", "has no certificate")

	// The administrator configures a server certificate. After its renewal, only a client that trusts the issuer can still connect.
	issuer := testcert.Issue(nil, "servers")
	renew := func() string {
		c := testcert.Issue(issuer, "edge", "edge.test")
		return fmt.Sprintf("certificateFile: %s, keyFile: %s",
			h.writeFile(t, "own.crt", textfile.BOM+string(testcert.CertificatePEM(c))),
			h.writeFile(t, "own.key", textfile.BOM+string(testcert.KeyPEM(c))))
	}
	configure("allow: [127.0.0.0/8], " + renew())
	h.runCLI(t, exitOK, "reload")
	assertContains(t, h.Output("scrape-config"), "serverName: edge.test", "give --ca-file")
	assertContains(t, h.Output("check"), "Prometheus scrapes "+h.remoteAddress)
	trustsCertificate := h.newScraper(t, "edge.test", nil)
	trustsIssuer := h.newScraper(t, "edge.test", nil,
		"--ca-file", h.writeFile(t, "servers.crt", textfile.BOM+string(testcert.CertificatePEM(issuer))))
	renew()
	get(t, noResponse, trustsCertificate, url, configuredToken)
	get(t, 200, trustsIssuer, url, configuredToken)

	// A changed allow-list applies both to an open connection, which gets 403, and to a new connection, which is closed.
	configure("allow: [192.0.2.0/24]")
	h.runCLI(t, exitOK, "reload")
	get(t, 403, trustsIssuer, url, configuredToken)
	get(t, noResponse, h.newScraper(t, generatedCertName, nil), url, configuredToken)
	product.AwaitText(t, "the address is not in metrics.remote.allow", h.Log.String)
	if log := h.Log.String(); strings.Contains(log, token) || strings.Contains(log, configuredToken) {
		t.Errorf("the log shows a token:\n%s", log)
	}
}
