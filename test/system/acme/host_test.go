package acme_test

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"headgate/component/acme"
	"headgate/test/kit/product"
)

// gatewayManifests has a Gateway that requests ACME certificates, and a route for each of its three listeners.
// The listener "any" has no hostname, so the names of its certificates come from its route.
const gateway = `apiVersion: gateway.networking.k8s.io/v1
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
  - {name: tls, protocol: TLS, port: 8443, hostname: gateway.example.com, tls: {mode: Terminate, certificateRefs: [{name: none}]}}
  - {name: any, protocol: HTTPS, port: 9443, tls: {certificateRefs: [{name: none}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: app}
spec: {parentRefs: [{name: edge, sectionName: tls}], hostnames: [gateway.example.com], rules: [{backendRefs: [{name: app, port: 80}]}]}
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

// TestCertificateLifecycleOnOneHost orders certificates from the test CA with the smallest possible configuration. It then covers a
// restart, a revocation, hostnames that cannot get a certificate, and failures of the CA.
func TestOneHost(t *testing.T) {
	l := newLab(t, 0)
	// The CA's renewal information (ARI) suggests a renewal in ten days.
	advised := time.Now().Add(240 * time.Hour).UTC().Truncate(time.Second)
	l.ca.on(advicePath, func(w http.ResponseWriter) bool {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"suggestedWindow": {"start": %q, "end": %q}}`, advised.Format(time.RFC3339), advised.Add(time.Hour).Format(time.RFC3339))
		return true
	})
	h := l.startHosts(1, "acme:\n  email: ops@example.com\n")[0]
	const annotation = `headgate.io/acme: "true"`
	// Neither redirects nor an IP allow-list may keep the CA from fetching the challenge token.
	const guarded = `, nginx.ingress.kubernetes.io/force-ssl-redirect: "true", nginx.ingress.kubernetes.io/whitelist-source-range: 192.0.2.1/32` +
		`, nginx.ingress.kubernetes.io/from-to-www-redirect: "true"`
	objects := []string{ingress("shop", annotation, "shop.example.com"), ingress("guarded", annotation+guarded, "guarded.example.com"), gateway}
	l.apply(objects...)
	first := l.served("shop.example.com", nil)
	l.answers(h.Address, "http://shop.example.com/", "308")
	l.answers(h.Address, "https://gateway.example.com/", "200 app")
	l.answers(h.Address, "https://gateway.example.com:8443/", "200 app")
	l.answers(h.Address, "https://a.gateway.example.com:9443/", "200 app")
	l.answers(h.Address, "https://b.gateway.example.com:9443/", "200 app")
	if _, shown, _ := l.get(h.Address, "https://unknown.example.com:9443/"); shown != nil {
		t.Errorf("a client that asks for another name sees the certificate of %v", shown.DNSNames)
	}
	l.answers(h.Address, "https://guarded.example.com/", "403")
	l.answers(h.Address, "https://www.guarded.example.com/", "308")
	// A request for a token that headgate does not know, such as one of cert-manager, goes to the backend.
	l.answers(h.Address, "http://shop.example.com/.well-known/acme-challenge/of-cert-manager", "200 app")
	product.Until(t, "the renewal is scheduled for the time that the CA suggests", func() bool {
		m := h.managed()["shop.example.com"]
		return m.State == acme.Valid && m.NextOrder.Sub(advised).Abs() <= time.Hour
	})
	if problems := h.Settle(t).Problems; len(problems) > 0 {
		t.Errorf("problems: %+v", problems)
	}
	h.Stop()
	h.StartDaemon()
	h.Run("certificates", "revoke", "shop.example.com", "--reason", "keyCompromise")
	second := l.served("shop.example.com", first)
	if l.ca.Store.GetRevokedCertificateByDER(first.Raw) == nil || string(second.RawSubjectPublicKeyInfo) == string(first.RawSubjectPublicKeyInfo) {
		t.Error("the first certificate is not revoked, or its key is used again")
	}
	l.hasIssued(7) // six hostnames, and the replacement of the revoked certificate

	t.Log("names that get no certificate")
	began := time.Now()
	l.apply(append(objects, ingress("away", asks, "away.example.com", "refused.example.com", "*.all.example.com"), ingress("plain", "", "plain.example.com"))...)
	h.tells("CertificateNotIssued", "away.example.com", "connection refused", "leads to "+l.Address(nowhere).String(), "port 80")
	h.tells("refused.example.com", "forbidden", "write a name that this CA issues for")
	h.tells("*.all.example.com", "acme.wildcards")
	l.answers(h.Address, "http://away.example.com/", "200 app")
	otherCommands(l)
	// A newer Ingress in another namespace cannot turn on ACME for the hostname of an older Ingress.
	l.apply(append(objects, ingress("plain", "", "plain.example.com"), ingress("late, namespace: other, creationTimestamp: 2100-01-01T00:00:00Z", asks, "plain.example.com"))...)
	h.tells("other/late", "is up to the older Ingress default/plain")
	l.hasIssued(7)
	failingAuthority(l, second)
	log := h.Log.String()
	if tries := strings.Count(log, "name=away.example.com err="); strings.Contains(log, "PRIVATE KEY") || tries < 1 || tries > 1+int(time.Since(began).Minutes()) {
		t.Errorf("the log shows a key, or the name that fails was not tried once a minute at most:\n%s", log)
	}
}

// checkOtherCommands checks that diff, apply, render and lint cope with ACME certificates and failing orders, and that the support
// bundle contains no private key.
func otherCommands(l *lab) {
	t, h := l.t, l.hosts[0]
	h.Settle(t)
	if out, err := h.Command("diff").CombinedOutput(); err != nil || !strings.Contains(string(out), "not compared: away.example.com, refused.example.com") {
		t.Errorf("diff of what is served: %v\n%s", err, out)
	}
	// Copy the Gateway and its routes under new names, without the GatewayClass. The copy has no certificates yet.
	waiting := h.Path("waiting.yaml")
	_, text, _ := strings.Cut(strings.NewReplacer("gateway.example", "new.example", "name: edge", "name: new", "name: app}", "name: new}", "name: named", "name: new-named", "9443", "9444").Replace(gateway), "---\n")
	product.Must(t, os.WriteFile(waiting, []byte(text), 0o644))
	if out, err := h.Command("apply", "new", "--dry-run", "-f", waiting).CombinedOutput(); err != nil || strings.Contains(string(out), "@acme") {
		t.Errorf("a Gateway that waits is refused, or changes certificates: %v\n%s", err, out)
	}
	if out := h.Output("render"); !strings.Contains(out, "@acme/shop.example.com") || strings.Contains(out, "waits for") {
		t.Errorf("render lacks the certificates:\n%s", out)
	}
	h.Run("lint", h.Manifests)
	h.Run("support-bundle", "--out", h.Path("bundle.tar.gz"))
	bundle, err := exec.CommandContext(t.Context(), "tar", "-xzOf", h.Path("bundle.tar.gz")).Output()
	product.Must(t, err)
	for _, name := range []string{"shop.example.com", "account " + l.ca.directory} {
		key := h.record(name).Issued.Key
		block, _ := pem.Decode(key)
		for _, form := range []string{strings.Split(string(key), "\n")[2], base64.StdEncoding.EncodeToString(key), base64.StdEncoding.EncodeToString(block.Bytes)} {
			if strings.Contains(string(bundle), form) {
				t.Errorf("the support bundle has the key of %s", name)
			}
		}
	}
}

// checkCAFailures forces a renewal while the CA is down, and another while the CA rate-limits orders.
// The host must keep serving its current certificate. It must retry soon after the outage, but obey the Retry-After of the rate limit.
func failingAuthority(l *lab, served *x509.Certificate) {
	t, h := l.t, l.hosts[0]
	t.Log("the CA is down")
	up := l.ca.on("/", func(w http.ResponseWriter) bool {
		w.WriteHeader(http.StatusServiceUnavailable)
		return true
	})
	h.Run("certificates", "renew", "shop.example.com")
	h.tells("CertificateNotRenewed", "shop.example.com", "503")
	if !l.served("shop.example.com", nil).Equal(served) {
		t.Error("the last good certificate is not served")
	}
	if m := h.managed()["shop.example.com"]; time.Until(m.NextOrder) > 50*time.Second {
		t.Errorf("the retry delay is as long as after a failed validation: %+v", m)
	}
	up()
	served = l.served("shop.example.com", served)

	t.Log("the CA limits the rate")
	var asked atomic.Int32
	l.ca.on(orderPath, func(w http.ResponseWriter) bool {
		asked.Add(1)
		w.Header().Set("Content-Type", "application/problem+json")
		w.Header().Set("Retry-After", "7200")
		w.WriteHeader(http.StatusTooManyRequests)
		_, _ = io.WriteString(w, `{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates", "status": 429}`)
		return true
	})
	before := time.Now()
	h.Run("certificates", "renew", "shop.example.com")
	h.tells("shop.example.com", `the CA says "too many certificates"`)
	m := h.managed()["shop.example.com"]
	if wait := m.NextOrder.Sub(before); m.State != acme.Failing || wait < 119*time.Minute || wait > 130*time.Minute || asked.Load() != 1 || !m.NotAfter.Equal(served.NotAfter) {
		t.Errorf("after %d orders: %+v", asked.Load(), m)
	}
	l.answers(h.Address, "https://shop.example.com/", "200 app")
}

// TestDNS01ForConfiguredDomains orders certificates for Ingresses without the ACME annotation, because the configuration lists their
// domains. The wildcard and the names below internal.example.com use DNS-01 challenges.
// No certificate is ordered for an Ingress that has its own Secret, opts out, is in another domain, or exceeds its namespace's quota.
func TestDNS(t *testing.T) {
	l := newLab(t, 0)
	settings := fmt.Sprintf(`acme:
  email: ops@example.com
  wildcards: ["*.apps.example.com"]
  dns:
    domains: [internal.example.com]
    rfc2136: {server: "%s:53", keyName: headgate, keyFile: %s/tsig.key}
`, l.Address(ours), l.Dir)
	h := l.startHosts(1, settings+"  domains: [example.com]\n  ordersPerNamespace: 3")[0]
	own := strings.Replace(ingress("own", "", "own.example.com"), "spec: {", "spec: {tls: [{hosts: [own.example.com], secretName: of-cert-manager}], ", 1)
	objects := []string{
		ingress("apps", "", "a.apps.example.com", "b.apps.example.com", "*.apps.example.com"), ingress("wiki", "", "wiki.internal.example.com", "git.internal.example.com"),
		ingress("out", `headgate.io/acme: "false"`, "out.example.com"), ingress("foreign", "", "foreign.test"), own,
	}
	l.apply(objects...)
	if wildcard := l.served("a.apps.example.com", nil); !l.served("other.apps.example.com", nil).Equal(wildcard) {
		t.Error("the hosts do not share the wildcard")
	}
	l.served("wiki.internal.example.com", nil)
	l.served("git.internal.example.com", nil)
	for _, name := range []string{"wiki.challenges.example.com.", "_acme-challenge.apps.example.com."} {
		if left := l.lookUp(name, dns.TypeTXT); len(left) > 0 {
			t.Errorf("left in DNS: %v", left)
		}
	}

	l.apply(append(objects, ingress("more", "", "more.example.com"), ingress("other, namespace: other", "", "other.example.com"))...)
	l.served("other.example.com", nil)
	h.tells("more.example.com", "acme.ordersPerNamespace")
	l.hasIssued(4)
}
