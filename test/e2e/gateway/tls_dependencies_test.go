package gateway_test

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

const day = 24 * time.Hour

// yearOld returns a certificate that was issued a year ago, and has the given time left. Without hostnames it is a CA.
func yearOld(t *testing.T, issuer *tls.Certificate, name string, left time.Duration, hostnames ...string) *tls.Certificate {
	t.Helper()
	return testcert.Sign(issuer, nil, &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: hostnames, IsCA: len(hostnames) == 0,
		NotBefore: time.Now().Add(-365 * day), NotAfter: time.Now().Add(left),
	})
}

func revocationList(t *testing.T, ca *tls.Certificate, age, left time.Duration) []byte {
	t.Helper()
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now().Add(-age), NextUpdate: time.Now().Add(left)}
	der, err := x509.CreateRevocationList(rand.Reader, list, ca.Leaf, ca.PrivateKey.(crypto.Signer))
	product.Must(t, err)
	return testcert.PEM("X509 CRL", der)
}

func (s *site) applyCASecret(name string, bundle, lists []byte) {
	s.apply("secret-"+name, fmt.Sprintf(`{apiVersion: v1, kind: Secret, metadata: {name: %s}, stringData: {ca.crt: %q, ca.crl: %q}}`,
		name, bundle, lists))
}

// applyTLSIngress serves a hostname of its own with the Secret certificate. annotations lack the prefix of ingress-nginx.
func (s *site) applyTLSIngress(name, certificate string, annotations ...string) {
	for i := range annotations {
		annotations[i] = "nginx.ingress.kubernetes.io/" + annotations[i]
	}
	s.apply("ingress-"+name, fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %[1]s, annotations: {%[3]s}},
 spec: {ingressClassName: headgate, tls: [{hosts: [%[1]s.$NAMESPACE.test], secretName: %[2]s}], rules: [{host: %[1]s.$NAMESPACE.test,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`,
		name, certificate, strings.Join(annotations, ", ")))
}

// awaitExpiryWarnings compares the site's lines in `headgate status` with texts such as "Secret a: the revocation list expires".
func (s *site) awaitExpiryWarnings(want ...string) {
	s.t.Helper()
	slices.Sort(want)
	s.eventually(func() error {
		var got []string
		output, _ := s.daemon.Command("status").Output() // the objects of other tests may cause an exit code
		for line := range strings.Lines(string(output)) {
			sentence, _, hasDate := strings.Cut(strings.TrimLeft(line, " -"), " on 20")
			if hasDate && strings.Contains(sentence, " "+s.namespace+"/") {
				got = append(got, strings.Replace(sentence, s.namespace+"/", "", 1))
			}
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Errorf("status warns of %q, want %q", got, want)
		}
		return nil
	})
}

func TestTLSDependenciesOfIngressesWarnBeforeTheyExpire(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	pem, hostnames := testcert.CertificatePEM, "*."+s.namespace+".test"
	lasting, ending := yearOld(t, nil, "lasting", 900*day), yearOld(t, nil, "ending", 10*day)
	intermediate := yearOld(t, lasting, "intermediate", 10*day)
	leaf, belowIntermediate := yearOld(t, lasting, "leaf", 200*day, hostnames), yearOld(t, intermediate, "leaf", 200*day, hostnames)
	s.applyService("web", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9})
	s.apply("certificates", product.RawTLSSecret("spare", pem(leaf, intermediate), testcert.KeyPEM(leaf))+"\n"+
		product.RawTLSSecret("chain", pem(belowIntermediate, intermediate), testcert.KeyPEM(belowIntermediate))+"\n"+
		product.TLSSecret("shown", yearOld(t, lasting, "edge", 10*day, "edge.test")))
	s.applyCASecret("clients", pem(ending), nil)
	s.applyCASecret("rotated", pem(ending, lasting), nil)
	s.applyCASecret("stale", pem(lasting), revocationList(t, lasting, day, -time.Minute))
	s.applyCASecret("daily", pem(lasting), revocationList(t, lasting, 22*time.Hour, 2*time.Hour))
	s.applyCASecret("pods", pem(ending), nil)
	s.applyCASecret("unverified", pem(ending), nil)
	s.applyTLSIngress("chain", "chain")
	for _, name := range []string{"clients", "rotated", "stale", "daily"} {
		s.applyTLSIngress(name, "spare", "auth-tls-secret: "+name)
	}
	s.applyTLSIngress("pods", "spare", "backend-protocol: HTTPS", "proxy-ssl-secret: pods", `proxy-ssl-verify: "on"`)
	for _, name := range []string{"unverified", "shown"} {
		s.applyTLSIngress(name, "spare", "backend-protocol: HTTPS", "proxy-ssl-secret: "+name)
	}
	s.awaitExpiryWarnings("Secret chain: an intermediate CA of the chain expires", "Secret clients: the CA for client certificates expires",
		"Secret stale: the revocation list expired", "Secret pods: the CA that verifies backends expires",
		"Secret shown: the certificate that headgate shows to backends expires")

	list, metrics := s.daemon.Output("certificates"), s.daemon.Scrape(t.Context()).Must(t).Body
	for text, want := range map[string]string{
		list:    fmt.Sprintf("client-ca Secret %s/rotated CN=lasting", s.namespace),
		metrics: fmt.Sprintf(`tls_dependency_warning_timestamp_seconds{kind="revocation-list",object="Secret %s/daily"}`, s.namespace),
	} {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), want) {
			t.Errorf("%q is missing in:\n%s", want, text)
		}
	}

	s.applyCASecret("clients", pem(ending, lasting), nil)
	s.applyCASecret("stale", pem(lasting), revocationList(t, lasting, 23*time.Hour, time.Hour))
	s.applyTLSIngress("pods", "spare")
	s.applyTLSIngress("shown", "spare")
	s.applyTLSIngress("chain", "spare")
	s.awaitExpiryWarnings("Secret stale: the revocation list expires")
}

func TestTLSDependenciesOfGatewaysWarnBeforeTheyExpire(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	lasting, ending := yearOld(t, nil, "lasting", 900*day), yearOld(t, nil, "ending", 10*day)
	s.applyCABundle("lasting", lasting)
	for _, name := range []string{"clients", "pods", "database", "auth", "replaced"} {
		s.applyCABundle(name, ending)
	}
	s.apply("certificates", product.TLSSecret("served", yearOld(t, lasting, "leaf", 200*day, "shop.test"))+"\n"+
		product.TLSSecret("shown", yearOld(t, lasting, "edge", 10*day, "edge.test")))
	refs := func(names ...string) string {
		return `caCertificateRefs: [{group: "", kind: ConfigMap, name: ` + strings.Join(names, `}, {group: "", kind: ConfigMap, name: `) + "}]"
	}
	applyGateway := func(clientCAs ...string) {
		s.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, addresses: [{value: "$ADDRESS"}],
 listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: served}]}}, {name: db, port: 5432, protocol: TCP}],
 tls: {frontend: {default: {validation: {`+refs(clientCAs...)+`}}}, backend: {clientCertificateRef: {name: shown}}}}}`)
	}
	applyGateway("clients")
	for _, name := range []string{"pods", "rotated", "database"} {
		s.applyService(name, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9})
	}
	s.apply("routes", routeToService("pods")+backendPolicy("pods", "hostname: pod.test, "+refs("pods"))+
		routeToService("rotated")+backendPolicy("rotated", "hostname: pod.test, "+refs("replaced", "lasting"))+
		backendPolicy("database", "hostname: pod.test, "+refs("database"))+
		`{kind: TCPRoute, metadata: {name: db}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: database, port: 80}]}]}}
---
{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: auth},
 spec: {authenticate: [{external: {url: "https://pods.$NAMESPACE.svc:80/", ca: auth}}]}}`)
	backends := []string{
		"ConfigMap pods: the CA that verifies backends expires", "ConfigMap database: the CA that verifies backends expires",
		"ConfigMap auth: the CA that verifies backends expires", "Secret shown: the certificate that headgate shows to backends expires",
	}
	s.awaitExpiryWarnings(append(slices.Clone(backends), "ConfigMap clients: the CA for client certificates expires")...)
	applyGateway("clients", "lasting")
	s.awaitExpiryWarnings(backends...)
}
