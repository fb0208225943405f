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

// gatewayManifests has a Gateway that requests ACME certificates, and a route for each of its three listeners. The Secret "none" does not
// exist, so the certificates can only come from ACME. The listener "any" has no hostname, so it gets a certificate for each hostname of its
// route: a.gateway.example.com and b.gateway.example.com.
const gatewayManifests = `apiVersion: gateway.networking.k8s.io/v1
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

const newGatewayManifests = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: new, annotations: {headgate.io/acme: "true"}}
spec:
  gatewayClassName: edge
  listeners:
  - {name: https, protocol: HTTPS, port: 443, hostname: new.example.com, tls: {certificateRefs: [{name: none}]}}
  - {name: tls, protocol: TLS, port: 8443, hostname: new.example.com, tls: {mode: Terminate, certificateRefs: [{name: none}]}}
  - {name: any, protocol: HTTPS, port: 9444, tls: {certificateRefs: [{name: none}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: new}
spec: {parentRefs: [{name: new, sectionName: tls}], hostnames: [new.example.com], rules: [{backendRefs: [{name: app, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: new}
spec: {parentRefs: [{name: new, sectionName: https}], rules: [{backendRefs: [{name: app, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: new-named}
spec:
  parentRefs: [{name: new, sectionName: any}]
  hostnames: [a.new.example.com, b.new.example.com]
  rules: [{backendRefs: [{name: app, port: 80}]}]
`

func TestCertificateLifecycleOnOneHost(t *testing.T) {
	l := newLab(t, 0)
	// Make the CA's renewal information (ARI) suggest a renewal in ten days.
	suggestedRenewal := time.Now().Add(240 * time.Hour).UTC().Truncate(time.Second)
	l.ca.intercept(renewalInfoPath, func(w http.ResponseWriter) bool {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"suggestedWindow": {"start": %q, "end": %q}}`,
			suggestedRenewal.Format(time.RFC3339), suggestedRenewal.Add(time.Hour).Format(time.RFC3339))
		return true
	})
	h := l.startHosts(1, "acme:\n  email: ops@example.com\n")[0]
	// Neither redirects nor an IP allow-list may keep the CA from fetching the challenge token.
	const restrictiveAnnotations = `, nginx.ingress.kubernetes.io/force-ssl-redirect: "true"` +
		`, nginx.ingress.kubernetes.io/whitelist-source-range: 192.0.2.1/32` +
		`, nginx.ingress.kubernetes.io/from-to-www-redirect: "true"`

	objects := []string{
		ingress("shop", acmeAnnotation, "shop.example.com"),
		ingress("guarded", acmeAnnotation+restrictiveAnnotations, "guarded.example.com"),
		gatewayManifests,
	}
	l.apply(objects...)
	first := l.awaitCertificate("shop.example.com", nil)
	// This 308 is the redirect to HTTPS.
	l.awaitResponse(h.Address, "http://shop.example.com/", "308")
	l.awaitResponse(h.Address, "https://gateway.example.com/", "200 app")
	l.awaitResponse(h.Address, "https://gateway.example.com:8443/", "200 app")
	l.awaitResponse(h.Address, "https://a.gateway.example.com:9443/", "200 app")
	l.awaitResponse(h.Address, "https://b.gateway.example.com:9443/", "200 app")
	// l.get returns the server's certificate only if the lab's CA has issued it for the requested name. No such certificate may exist here.
	if _, shown, _ := l.get(h.Address, "https://unknown.example.com:9443/"); shown != nil {
		t.Errorf("a client that asks for another name sees the certificate of %v", shown.DNSNames)
	}
	// The allow-list rejects the test's client, and www redirects. Both responses prove that the hostname has its certificate.
	l.awaitResponse(h.Address, "https://guarded.example.com/", "403")
	l.awaitResponse(h.Address, "https://www.guarded.example.com/", "308")
	// A request for a token that headgate does not know, such as one of cert-manager, goes to the backend.
	l.awaitResponse(h.Address, "http://shop.example.com/.well-known/acme-challenge/of-cert-manager", "200 app")
	product.Until(t, "the renewal is scheduled for the time that the CA suggests", func() bool {
		certificate := h.managedCertificates()["shop.example.com"]
		return certificate.State == acme.Valid && certificate.NextOrder.Sub(suggestedRenewal).Abs() <= time.Hour
	})
	if problems := h.Settle(t).Problems; len(problems) > 0 {
		t.Errorf("problems: %+v", problems)
	}
	h.Stop()
	h.StartDaemon()
	h.Run("certificates", "revoke", "shop.example.com", "--reason", "keyCompromise")
	second := l.awaitCertificate("shop.example.com", first)
	isRevoked := l.ca.Store.GetRevokedCertificateByDER(first.Raw) != nil
	reusesKey := string(second.RawSubjectPublicKeyInfo) == string(first.RawSubjectPublicKeyInfo)
	if !isRevoked || reusesKey {
		t.Error("the first certificate is not revoked, or its key is used again")
	}
	l.assertIssuedCount(7) // shop, guarded, www.guarded, the Gateway's three hostnames, and the replacement of the revoked certificate

	t.Log("names that get no certificate")
	// Each of these names gets no certificate for a different reason:
	//   - away.example.com resolves to the backend's address, where no gateway runs.
	//   - refused.example.com is blocked by the CA.
	//   - *.all.example.com is not listed in acme.wildcards.
	//   - plain.example.com does not ask for a certificate.
	began := time.Now()
	l.apply(append(objects, ingress("away", acmeAnnotation, "away.example.com", "refused.example.com", "*.all.example.com"),
		ingress("plain", "", "plain.example.com"))...)
	h.awaitProblem("CertificateNotIssued", "away.example.com", "connection refused", "resolves to "+l.Address(backendIP).String(), "port 80")
	h.awaitProblem("refused.example.com", "forbidden", "use a hostname that this CA accepts")
	h.awaitProblem("*.all.example.com", "acme.wildcards")
	l.awaitResponse(h.Address, "http://away.example.com/", "200 app")
	checkOtherCommands(l)
	// The older Ingress "plain" serves its hostname without ACME. A newer Ingress in another namespace cannot turn ACME on for that
	// hostname, so no certificate may be issued.
	l.apply(append(objects, ingress("plain", "", "plain.example.com"),
		ingress("late, namespace: other, creationTimestamp: 2100-01-01T00:00:00Z", acmeAnnotation, "plain.example.com"))...)
	h.awaitProblem("other/late", "is up to the older Ingress default/plain")
	l.assertIssuedCount(7)
	checkCAFailures(l, second)
	// The log has one line for each failed order. away.example.com must have been tried, but at most once a minute.
	log := h.Log.String()
	tries := strings.Count(log, "name=away.example.com err=")
	maxTries := 1 + int(time.Since(began).Minutes())
	if strings.Contains(log, "PRIVATE KEY") || tries < 1 || tries > maxTries {
		t.Errorf("the log shows a key, or the name that fails was not tried once a minute at most:\n%s", log)
	}
}

// checkOtherCommands checks that diff, apply, render and lint cope with ACME certificates and failing orders, and that the support bundle
// contains no private key.
func checkOtherCommands(l *lab) {
	t, h := l.t, l.hosts[0]
	h.Settle(t)
	// diff cannot compare hostnames that have no certificate yet. It must list them, and succeed.
	if out, err := h.Command("diff").CombinedOutput(); err != nil ||
		!strings.Contains(string(out), "not compared: away.example.com, refused.example.com") {
		t.Errorf("diff of what is served: %v\n%s", err, out)
	}
	// `apply --dry-run` must accept a new Gateway that has no certificates yet, and must show no change of any ACME certificate.
	newGatewayFile := h.Path("waiting.yaml")
	product.Must(t, os.WriteFile(newGatewayFile, []byte(newGatewayManifests), 0o644))
	if out, err := h.Command("apply", "new", "--dry-run", "-f", newGatewayFile).CombinedOutput(); err != nil ||
		strings.Contains(string(out), "@acme") {
		t.Errorf("a Gateway that waits is refused, or changes certificates: %v\n%s", err, out)
	}
	if out := h.Output("render"); !strings.Contains(out, "@acme/shop.example.com") || strings.Contains(out, "waits for") {
		t.Errorf("render lacks the certificates:\n%s", out)
	}
	h.Run("lint", h.Manifests)
	h.Run("support-bundle", "--out", h.Path("bundle.tar.gz"))
	bundle, err := exec.CommandContext(t.Context(), "tar", "-xzOf", h.Path("bundle.tar.gz")).Output()
	product.Must(t, err)
	// The bundle must contain neither the private key of a certificate nor that of the ACME account, in any encoding.
	for _, name := range []string{"shop.example.com", "account " + l.ca.directoryURL} {
		key := h.readRecord(name).Issued.Key
		block, _ := pem.Decode(key)
		for _, encodedKey := range []string{
			strings.Split(string(key), "\n")[2],
			base64.StdEncoding.EncodeToString(key),
			base64.StdEncoding.EncodeToString(block.Bytes),
		} {
			if strings.Contains(string(bundle), encodedKey) {
				t.Errorf("the support bundle has the key of %s", name)
			}
		}
	}
}

// checkCAFailures forces a renewal while the CA is down, and another while the CA rate-limits orders.
// The host must keep serving its current certificate. It must retry soon after the outage, but obey the Retry-After of the rate limit.
func checkCAFailures(l *lab, current *x509.Certificate) {
	t, h := l.t, l.hosts[0]
	t.Log("the CA is down")
	restoreCA := l.ca.intercept("/", func(w http.ResponseWriter) bool {
		w.WriteHeader(http.StatusServiceUnavailable)
		return true
	})
	h.Run("certificates", "renew", "shop.example.com")
	h.awaitProblem("CertificateNotRenewed", "shop.example.com", "503")
	if !l.awaitCertificate("shop.example.com", nil).Equal(current) {
		t.Error("the last good certificate is not served")
	}
	// After a failed validation, the host would wait for at least a minute. After an outage of the CA, it must retry sooner.
	if certificate := h.managedCertificates()["shop.example.com"]; time.Until(certificate.NextOrder) > 50*time.Second {
		t.Errorf("the retry delay is as long as after a failed validation: %+v", certificate)
	}
	restoreCA()
	current = l.awaitCertificate("shop.example.com", current)

	t.Log("the CA limits the rate")
	var orderRequests atomic.Int32
	l.ca.intercept(orderPath, func(w http.ResponseWriter) bool {
		orderRequests.Add(1)
		w.Header().Set("Content-Type", "application/problem+json")
		w.Header().Set("Retry-After", "7200")
		w.WriteHeader(http.StatusTooManyRequests)
		_, _ = io.WriteString(w, `{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates", "status": 429}`)
		return true
	})
	before := time.Now()
	h.Run("certificates", "renew", "shop.example.com")
	h.awaitProblem("shop.example.com", `the CA says "too many certificates"`)
	certificate := h.managedCertificates()["shop.example.com"]
	wait := certificate.NextOrder.Sub(before)
	// The host must have sent only one order, and must plan the next for about 120 minutes later, as Retry-After asks.
	obeysRetryAfter := wait >= 119*time.Minute && wait <= 130*time.Minute
	keepsCertificate := certificate.NotAfter.Equal(current.NotAfter)
	if certificate.State != acme.Failing || !obeysRetryAfter || orderRequests.Load() != 1 || !keepsCertificate {
		t.Errorf("after %d orders: %+v", orderRequests.Load(), certificate)
	}
	l.awaitResponse(h.Address, "https://shop.example.com/", "200 app")
}

// TestDNS01ForConfiguredDomains orders certificates for Ingresses without the ACME annotation, because the configuration lists their
// domains. The wildcard and the names below internal.example.com use DNS-01 challenges.
// No certificate is ordered for an Ingress that has its own Secret, opts out, is in another domain, or exceeds its namespace's quota.
func TestDNS01ForConfiguredDomains(t *testing.T) {
	const defaultCertLifetime = 0
	l := newLab(t, defaultCertLifetime)
	settings := fmt.Sprintf(`acme:
  email: ops@example.com
  wildcards: ["*.apps.example.com"]
  dns:
    domains: [internal.example.com]
    rfc2136: {server: "%s:53", keyName: headgate, keyFile: %s/tsig.key}
  domains: [example.com]
  ordersPerNamespace: 3`, l.Address(servicesIP), l.Dir)
	h := l.startHosts(1, settings)[0]
	const withOwnSecret = `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: own, annotations: {}}
spec:
  ingressClassName: edge
  tls: [{hosts: [own.example.com], secretName: of-cert-manager}]
  rules: [{host: own.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]
`
	objects := []string{
		ingress("apps", "", "a.apps.example.com", "b.apps.example.com", "*.apps.example.com"),
		ingress("wiki", "", "wiki.internal.example.com", "git.internal.example.com"),
		ingress("out", `headgate.io/acme: "false"`, "out.example.com"), ingress("foreign", "", "foreign.test"), withOwnSecret,
	}
	l.apply(objects...)
	wildcard := l.awaitCertificate("a.apps.example.com", nil)
	if !l.awaitCertificate("other.apps.example.com", nil).Equal(wildcard) {
		t.Error("the hosts do not share the wildcard")
	}
	l.awaitCertificate("wiki.internal.example.com", nil)
	l.awaitCertificate("git.internal.example.com", nil)
	// The challenges' TXT records must be removed again. The wiki's record was written at wiki.challenges.example.com, because the lab's zone
	// has a CNAME that delegates the wiki's challenges to that name.
	for _, name := range []string{"wiki.challenges.example.com.", "_acme-challenge.apps.example.com."} {
		if left := l.lookUp(name, dns.TypeTXT); len(left) > 0 {
			t.Errorf("left in DNS: %v", left)
		}
	}

	// The namespace "default" has used its three orders, so more.example.com gets no certificate. The namespace "other" has its own quota.
	l.apply(append(objects, ingress("more", "", "more.example.com"), ingress("other, namespace: other", "", "other.example.com"))...)
	l.awaitCertificate("other.example.com", nil)
	h.awaitProblem("more.example.com", "acme.ordersPerNamespace")
	l.assertIssuedCount(4) // the wildcard, wiki, git and other.example.com
}
