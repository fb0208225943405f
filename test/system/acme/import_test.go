package acme_test

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"headgate/component/acme"
	"headgate/sync/nginx/defaultcert"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func traefikACMEJSON(t *testing.T, certificates ...*tls.Certificate) string {
	var entries []map[string]any
	for _, c := range certificates {
		key := testcert.PEM("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(c.PrivateKey.(*rsa.PrivateKey)))
		entries = append(entries, map[string]any{
			"domain": map[string]any{"main": c.Leaf.DNSNames[0]}, "certificate": testcert.PEM("CERTIFICATE", c.Leaf.Raw), "key": key,
		})
	}
	text, err := json.Marshal(map[string]any{"letsencrypt": map[string]any{"Certificates": entries}})
	product.Must(t, err)
	return string(text)
}

func (h *host) fetchCertificate(target string) (*x509.Certificate, error) {
	name, port, _ := net.SplitHostPort(target)
	dialer := &tls.Dialer{NetDialer: &net.Dialer{Timeout: time.Minute}, Config: &tls.Config{ServerName: name, InsecureSkipVerify: true}}
	conn, err := dialer.DialContext(h.t.Context(), "tcp", net.JoinHostPort(h.Address.String(), port))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.(*tls.Conn).ConnectionState().PeerCertificates[0], nil
}

func (h *host) awaitPresentedCertificate(target string, isWanted func(*x509.Certificate) bool) {
	h.t.Helper()
	product.Eventually(h.t, func() error {
		got, err := h.fetchCertificate(target)
		if err == nil && !isWanted(got) {
			err = fmt.Errorf("%s on %s has the certificate of %q for %v", target, h.Name, got.Issuer, got.DNSNames)
		}
		return err
	})
}

// httpsGatewayManifests has a Gateway that requests ACME certificates, and a route for each of its two listeners. The Secret "none" does
// not exist.
//
// The Gateway has no TLS listener on purpose. One would start headgate's separate TCP proxy process, which keeps running after the daemon
// has stopped if the lab has several hosts.
const httpsGatewayManifests = `apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: edge}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, annotations: {headgate.io/acme: "true"}}
spec:
  gatewayClassName: edge
  listeners:
  - {name: https, protocol: HTTPS, port: 443, hostname: gateway.example.com, tls: {certificateRefs: [{name: none}]}}
  - {name: any, protocol: HTTPS, port: 9443, tls: {certificateRefs: [{name: none}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: app}
spec: {parentRefs: [{name: edge, sectionName: https}], rules: [{backendRefs: [{name: app, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: named}
spec:
  parentRefs: [{name: edge, sectionName: any}]
  hostnames: [a.gateway.example.com, b.gateway.example.com]
  rules: [{backendRefs: [{name: app, port: 80}]}]
`

// TestImportFromTraefik imports Traefik's certificates on one of two hosts, and checks that both hosts serve them.
// At first all ACME orders fail, as they do in a migration while DNS still points to the old gateway.
func TestImportFromTraefik(t *testing.T) {
	const defaultCertLifetime = 0
	l := newLab(t, defaultCertLifetime)
	restoreCA := l.ca.intercept(orderPath, func(w http.ResponseWriter) (handled bool) {
		w.WriteHeader(http.StatusServiceUnavailable)
		return true
	})
	hosts := l.startHosts(2, "acme:\n  email: ops@example.com\n")

	l.apply(httpsGatewayManifests, ingress("shop", acmeAnnotation, "shop.example.com", "due.example.com"))

	t.Log("a listener that waits for its first certificate completes the handshake, but not for unknown names")
	// Until then, the listener presents headgate's self-signed default certificate.
	for _, target := range []string{"gateway.example.com:443", "a.gateway.example.com:9443"} {
		hosts[0].awaitPresentedCertificate(target, func(c *x509.Certificate) bool { return c.Subject.CommonName == defaultcert.CommonName })
	}
	if shown, err := hosts[0].fetchCertificate("unknown.example.com:9443"); err == nil {
		t.Errorf("a client that asks for another name sees %s", shown.Subject)
	}

	t.Log("the import")
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	product.Must(t, err)
	issuer := testcert.Issue(nil, "the previous CA")
	issuedDaysAgo := func(days int, names ...string) *tls.Certificate {
		from := time.Now().AddDate(0, 0, -days)
		return testcert.Sign(issuer, key, &x509.Certificate{DNSNames: names, NotBefore: from, NotAfter: from.AddDate(0, 0, 90)})
	}
	fresh := issuedDaysAgo(1, "shop.example.com", "gateway.example.com", "*.gateway.example.com")
	dueForRenewal := issuedDaysAgo(70, "due.example.com")
	command := hosts[1].Command("certificates", "import", "-")
	command.Stdin = strings.NewReader(traefikACMEJSON(t, issuedDaysAgo(100, "expired.example.com"), fresh, dueForRenewal))
	out, err := command.CombinedOutput()
	exit, _ := errors.AsType[*exec.ExitError](err)
	exitedWithFailure := exit != nil && exit.ExitCode() == 1
	importedValidNames := strings.Count(string(out), " imported ") == 4 // three names of fresh, and one of dueForRenewal
	rejectedExpired := strings.Contains(string(out), `domain "expired.example.com": the certificate expired at`)
	if !exitedWithFailure || !importedValidNames || !rejectedExpired {
		t.Fatalf("want four names imported, one certificate refused, and exit code 1; got %v:\n%s", err, out)
	}
	for _, h := range hosts {
		for _, target := range []string{"shop.example.com:443", "gateway.example.com:443", "a.gateway.example.com:9443"} {
			h.awaitPresentedCertificate(target, fresh.Leaf.Equal)
		}
		h.awaitPresentedCertificate("due.example.com:443", dueForRenewal.Leaf.Equal)
		if strings.Contains(h.Log.String(), "PRIVATE KEY") {
			t.Errorf("the log of %s has the key", h.Name)
		}
	}
	product.Until(t, "the audit trail has the import", func() bool {
		return strings.Contains(hosts[1].Log.String(), `detail="imported=[due.example.com]"`)
	})

	t.Log("ACME replaces the certificate that is due, and leaves the other one")
	restoreCA()
	hosts[0].Run("certificates", "renew", "due.example.com") // skips the retry delay, which can reach minutes
	l.awaitCertificate("due.example.com", dueForRenewal.Leaf)
	if listed := hosts[0].managedCertificates()["shop.example.com"]; listed.State != acme.Valid || !listed.Imported {
		t.Errorf("the fresh certificate is listed as %+v", listed)
	}
}

// TestBehindACDN orders a certificate for a hostname that resolves to a CDN. The CDN receives the CA's HTTP-01 request on port 80 and
// forwards it to the gateway over HTTPS, without verifying the gateway's certificate.
func TestBehindACDN(t *testing.T) {
	const defaultCertLifetime = 0
	l := newLab(t, defaultCertLifetime)
	h := l.startHosts(1, "acme:\n  email: ops@example.com\n")[0]
	origin := net.JoinHostPort(h.Address.String(), "443")
	cdn := l.Listen(backendIP, 80) // away.example.com resolves to this address
	go func() {
		_ = http.Serve(cdn, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			response := httpclient.To(origin).Get(r.Context(), "https://away.example.com"+r.URL.Path)
			if response.Err != nil {
				http.Error(w, response.Err.Error(), http.StatusBadGateway)
				return
			}
			w.WriteHeader(response.Status)
			_, _ = io.WriteString(w, response.Body)
		}))
	}()
	l.apply(`apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: edge}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, annotations: {headgate.io/acme: "true"}}
spec:
  gatewayClassName: edge
  listeners:
  - {name: https, protocol: HTTPS, port: 443, hostname: away.example.com, tls: {certificateRefs: [{name: none}]}}
`)
	l.awaitCertificate("away.example.com", nil)
}
