package nginx_test

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// The nginx workers parse new certificates in the background, before any client needs them. To observe that, the test adds a broken
// certificate and waits until every worker reports it. Valid certificates of each key type must then work, also after reloads.
func TestCertificatesAreParsedBeforeTheFirstClient(t *testing.T) {
	t.Parallel()
	p := startProxy(t, defaultSettings())
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	product.Must(t, err)
	_, edwardsKey, err := ed25519.GenerateKey(rand.Reader)
	product.Must(t, err)
	keys := map[string]crypto.Signer{"rsa.test": rsaKey, "ed25519.test": edwardsKey, "ecdsa.test": nil}
	for name, key := range keys {
		c := testcert.Sign(nil, key, &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}})
		id := model.CertificateID("d/" + name)
		p.model.Certificates = append(p.model.Certificates, &model.Certificate{ID: id, Chain: c.Certificate, Key: testcert.KeyDER(c)})
		p.model.Hosts = append(p.model.Hosts, &model.Host{Name: model.HostName(name), TLS: true, Certificate: id})
	}
	pushBroken := func(id model.CertificateID) {
		t.Helper()
		broken := &model.Certificate{ID: id, Chain: [][]byte{[]byte("no DER")}, Key: model.Secret("none")}
		p.model.Certificates = append(p.model.Certificates, broken)
		p.push()
		p.eventually("every worker has tried to parse "+string(id), func() error {
			for _, worker := range p.state().Workers {
				if !strings.Contains(strings.Join(worker.Errors, "\n"), "cert/"+string(id)) {
					return fmt.Errorf("%+v", worker)
				}
			}
			return nil
		})
	}
	checkHandshakes := func() {
		t.Helper()
		for name := range keys {
			if got := p.send(testRequest{host: name, path: "/", tls: true, sni: name}).CommonName(); got != name {
				t.Errorf("%s has the certificate of %s", name, got)
			}
		}
	}

	initialWorkers := p.workerPIDs()
	pushBroken("d/first")
	// A worker reaches the second broken certificate only in a new pass over all certificates, so the first pass has then finished.
	pushBroken("d/second")
	checkHandshakes()
	if now := p.workerPIDs(); !slices.Equal(slices.Sorted(slices.Values(now)), slices.Sorted(slices.Values(initialWorkers))) {
		t.Fatalf("a worker has crashed: %v became %v", initialWorkers, now)
	}

	// On each reload, nginx's master process parses the certificates, and frees those that it has parsed before. Reload twice, so that there
	// is something to free.
	for range 2 {
		oldWorkers := p.workerPIDs()
		p.reload()
		p.awaitWorkersExit(oldWorkers)
		checkHandshakes()
	}
}
