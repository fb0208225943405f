package failures

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"headgate/test/kit/backend"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

const podName = "pod.internal"

// issueWithIntermediates returns a certificate for podName, together with that many intermediate CAs between it and the root.
func issueWithIntermediates(t *testing.T, root *tls.Certificate, count int) *tls.Certificate {
	issuer := root
	var chain [][]byte
	for i := range count {
		issuer = testcert.Issue(issuer, fmt.Sprint("intermediate ", i))
		chain = slices.Concat(issuer.Certificate, chain)
	}
	leaf := testcert.Issue(issuer, "pod", podName)
	leaf.Certificate = append(leaf.Certificate, chain...)
	return leaf
}

func startBackendWithCertificate(t *testing.T, certificate *tls.Certificate) string {
	server := httptest.NewUnstartedServer(&backend.Backend{})
	server.EnableHTTP2 = true
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // The gateway probes an ejected pod without a handshake.
	server.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}, NextProtos: []string{"h2", "http/1.1"}}
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// nginx verifies a certificate only after the handshake, and then records the try exactly like a refused connection.
func TestRefusedBackendCertificates(t *testing.T) {
	t.Parallel()
	root := testcert.Issue(nil, "root")
	valid, longChain := issueWithIntermediates(t, root, 1), issueWithIntermediates(t, root, 3)
	untrusted := testcert.Issue(testcert.Issue(nil, "another root"), "pod", podName)
	expired := testcert.Sign(root, nil, &x509.Certificate{
		DNSNames: []string{podName}, NotBefore: time.Now().AddDate(0, 0, -2), NotAfter: time.Now().AddDate(0, 0, -1),
	})
	const refused = "endpoint-tls-failed"
	cases := []struct {
		name, protocol string
		pods           []*tls.Certificate
		depth          int
		reason         string
	}{
		{"valid", "HTTPS", []*tls.Certificate{valid}, 1, ""},
		{"long-chain", "HTTPS", []*tls.Certificate{longChain}, 1, refused},
		{"raised-depth", "HTTPS", []*tls.Certificate{longChain}, 3, ""},
		{"other-name", "HTTPS", []*tls.Certificate{testcert.Issue(root, "pod", "other.internal")}, 1, refused},
		{"other-ca", "HTTPS", []*tls.Certificate{untrusted}, 1, refused},
		{"expired", "HTTPS", []*tls.Certificate{expired}, 1, refused},
		{"retried", "HTTPS", []*tls.Certificate{untrusted, untrusted, untrusted, untrusted}, 1, refused},
		{"grpc", "GRPCS", []*tls.Certificate{untrusted}, 1, refused},
		{"dead", "HTTPS", nil, 1, "connection-refused"},
	}
	g := newTestGateway(t, "")
	g.Write("ca.yaml",
		fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: ca}, stringData: {ca.crt: %q}}", testcert.CertificatePEM(root)))
	for _, c := range cases {
		var endpoints []string
		for _, certificate := range c.pods {
			endpoints = append(endpoints, startBackendWithCertificate(t, certificate))
		}
		if endpoints == nil {
			endpoints = refusingEndpoints
		}
		g.Write(c.name+".yaml", product.Service{Name: c.name}.At(endpoints...), ingress(c.name, "backend-protocol="+c.protocol,
			"proxy-ssl-secret=default/ca", "proxy-ssl-verify=on", "proxy-ssl-name="+podName, fmt.Sprint("proxy-ssl-verify-depth=", c.depth)))
	}
	g.Start()
	g.Settle(t)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			want := logLine{Host: c.name + ".test", Reason: c.reason, Status: http.StatusBadGateway}
			if c.reason == "" {
				want.Status = http.StatusOK
			}
			sendGETs("/app", 1)(t, g, want.Host)
			g.awaitAccessLog(t, want)
		})
	}

	// status looks only at recent requests, so each poll sends more.
	status := func() string {
		sendGETs("/app", 10)(t, g, "long-chain.test")
		return g.Output("status")
	}
	awaitLineContaining(t, status, "long-chain.test", refused, "certificate is refused", "raise proxy-ssl-verify-depth")
}
