package scrapeconfig

import (
	"crypto/x509"
	"encoding/pem"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/component/remotemetrics"
	"headgate/test/kit/testcert"
)

func newTarget(t *testing.T, listen string, dnsNames ...string) remotemetrics.Target {
	t.Helper()
	c := testcert.Sign(nil, nil, &x509.Certificate{DNSNames: dnsNames})
	return remotemetrics.Target{Host: "edge1", Listen: netip.MustParseAddrPort(listen), Chain: c.Certificate}
}

// The certificate differs in every run, so it is replaced by the word PEM.
func renderOperatorManifests(t *testing.T, endpoint remotemetrics.Target, options Options) string {
	t.Helper()
	options.Namespace = "monitoring"
	options.Credentials = "scraper"
	scrape, err := New(endpoint, options)
	if err != nil {
		t.Fatal(err)
	}
	text, err := scrape.OperatorManifests()
	if err != nil {
		t.Fatal(err)
	}
	return regexp.MustCompile(`(?s)-----BEGIN CERTIFICATE.*END CERTIFICATE-----`).ReplaceAllString(string(text), "PEM")
}

func TestManifestsForThePrometheusOperator(t *testing.T) {
	const want = `---
apiVersion: v1
data:
  ca.crt: |
    PEM
kind: ConfigMap
metadata:
  labels:
    release: stack
  name: headgate-edge1
  namespace: monitoring
---
apiVersion: monitoring.coreos.com/v1alpha1
kind: ScrapeConfig
metadata:
  labels:
    release: stack
  name: headgate-edge1
  namespace: monitoring
spec:
  authorization:
    credentials:
      key: token
      name: scraper
  scheme: HTTPS
  staticConfigs:
  - labels:
      instance: edge1
      job: headgate
    targets:
    - '[2001:db8::11]:9789'
  tlsConfig:
    ca:
      configMap:
        key: ca.crt
        name: headgate-edge1
    serverName: headgate.example.com
`
	// By default, Prometheus authenticates with a token, from the Secret "scraper". It connects to an IP address, so the manifest needs a
	// serverName that matches the wildcard certificate. For *.example.com, New chooses headgate.example.com.
	endpoint := newTarget(t, "[2001:db8::11]:9789", "*.example.com")
	got := renderOperatorManifests(t, endpoint, Options{Labels: map[string]string{"release": "stack"}})
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}

	// In the second configuration, Prometheus connects by name and authenticates with a client certificate. The host also exports the metrics
	// of ingress-nginx, which need relabeling. The CA file contains a key, which must not appear in the output.
	endpoint.ClientCertificates, endpoint.IngressNginx = true, true
	caFileWithKey := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: endpoint.Chain[0]}),
		pem.EncodeToMemory(&pem.Block{Type: "KEY"})...)
	got = renderOperatorManifests(t, endpoint, Options{Address: "edge1.example.com", ClientCertificate: true, Authority: caFileWithKey})
	for _, part := range []string{
		"- edge1.example.com:9789",
		"    cert:\n      secret:\n        key: tls.crt",
		"    keySecret:\n      key: tls.key",
		"targetLabel: exported_namespace",
	} {
		if !strings.Contains(got, part) {
			t.Errorf("the output lacks %q:\n%s", part, got)
		}
	}
	for _, part := range []string{"authorization", "serverName", "KEY"} {
		if strings.Contains(got, part) {
			t.Errorf("the output must not contain %q:\n%s", part, got)
		}
	}
	if got := renderOperatorManifests(t, endpoint, Options{KeepNamespace: true}); strings.Contains(got, "metricRelabelings") {
		t.Errorf("--keep-namespace has no effect:\n%s", got)
	}
}

func TestInvalidOptionsAreRejected(t *testing.T) {
	// Empty options fail because Prometheus cannot connect to the listen address 0.0.0.0.
	for want, options := range map[string]Options{
		"give --address":                  {},
		"without a port":                  {Address: "edge1:9789"},
		"set metrics.remote.clientCAFile": {Address: "edge1", ClientCertificate: true},
		"--ca-file has no certificate":    {Address: "edge1", Authority: []byte{}},
	} {
		if _, err := New(newTarget(t, "0.0.0.0:9789", "edge1"), options); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", options, err, want)
		}
	}
}

func TestTheSiteIsALabelOfTheTarget(t *testing.T) {
	got := renderOperatorManifests(t, newTarget(t, "192.0.2.11:9789", "edge1"), Options{Site: "prod"})
	if !strings.Contains(got, "      job: headgate\n      site: prod\n") {
		t.Errorf("the target lacks the label:\n%s", got)
	}
}
