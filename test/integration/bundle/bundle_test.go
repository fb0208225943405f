// Package bundle runs a gateway that holds many kinds of secrets, and checks that none of them appears in its support bundle.
package bundle

import (
	"archive/tar"
	"compress/gzip"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/group/gossip"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

func secretManifest(name string, c *tls.Certificate) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: %s, namespace: shop}, type: kubernetes.io/tls, stringData: "+
		"{tls.crt: %q, tls.key: %q, ca.crt: %[2]q}}",
		name, testcert.CertificatePEM(c), testcert.KeyPEM(c))
}

const ingressManifest = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  namespace: shop
  annotations:
    kubernetes.io/ingress.class: headgate
    nginx.ingress.kubernetes.io/ssl-redirect: "false"
    nginx.ingress.kubernetes.io/affinity: cookie
    nginx.ingress.kubernetes.io/affinity-mode: persistent
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS
    nginx.ingress.kubernetes.io/proxy-ssl-secret: shop/to-peers
spec:
  tls: [{hosts: [shop.test], secretName: tls}]
  rules:
    - host: shop.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 443}}}}]}
`

// encodingsOf returns the forms in which a secret could leak into a file: plain, base64, hex, with escaped newlines, or as a single
// PEM line.
func encodingsOf(secret []byte) []string {
	text := string(secret)
	list := []string{
		text, base64.StdEncoding.EncodeToString(secret), base64.RawURLEncoding.EncodeToString(secret), hex.EncodeToString(secret),
		strings.ReplaceAll(text, "\n", `\n`),
	}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		// Skip the BEGIN and END lines of PEM, and short lines that could match by chance.
		if len(line) >= 20 && !strings.HasPrefix(line, "-----") {
			list = append(list, line)
		}
	}
	return list
}

func TestSupportBundleContainsNoSecrets(t *testing.T) {
	selfSigned := func(name string) *tls.Certificate {
		return testcert.Sign(nil, nil, &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, IsCA: true})
	}
	server := selfSigned("shop.test")
	client := selfSigned("client") // the gateway presents this certificate to its backends ("peers")
	gossipSecret := gossip.NewSecret()
	g := product.NewGateway(t, "")
	// Nothing listens at the Service's only endpoint, so requests fail.
	g.Write("objects.yaml", secretManifest("tls", server), secretManifest("to-peers", client),
		ingressManifest+product.Service{Name: "web", Namespace: "shop", Port: 443}.At(product.FreeAddress(t)))
	product.Replace(t, g.Path("gossip.key"), gossipSecret.Reveal()+"\n")
	g.Configure(fmt.Sprintf(`
proxy: {mode: managed, workerProcesses: 1, workerConnections: 256}
dashboard: {listen: "127.0.0.1:0"}
gossip: {keyFile: %q, peers: [127.0.0.1]}
vip: {interface: lo, addresses: [192.0.2.99], notify: [/bin/true, notify-password-xyz]}
# a comment with a password: hunter2-in-a-comment`, g.Path("gossip.key")))
	g.Start("--stop-proxy-with-daemon", "--log-level", "debug")
	// Wait only for readiness. The status stays degraded, because the test does not start the process that manages virtual IPs.
	g.Await(t, "the daemon is ready", func(s admin.Status) bool { return s.Ready })

	const token, password = "token-in-a-query-1", "cGFzc3dvcmQtb2YtYS1jbGllbnQ=" // the password is base64, as in an Authorization header
	sendFailingRequest(t, g.HTTP, token, password)
	defaultKey, err := os.ReadFile(g.Path("state/default.key"))
	product.Must(t, err)
	files := createSupportBundle(t, g)
	for description, secret := range map[string][]byte{
		"key of a TLS Secret": testcert.KeyPEM(server), "key of a TLS Secret, DER": testcert.KeyDER(server),
		"key for peers": testcert.KeyPEM(client), "key for peers, DER": testcert.KeyDER(client),
		"default key": defaultKey, "gossip secret": []byte(gossipSecret.Reveal()), "token in a query": []byte(token),
		"password of a client":  []byte(password),
		"argument of a program": []byte("notify-password-xyz"), "comment": []byte("hunter2-in-a-comment"),
	} {
		for name, text := range files {
			for _, form := range encodingsOf(secret) {
				if strings.Contains(text, form) {
					t.Errorf("%s holds the %s", name, description)
				}
			}
		}
	}
	// An empty archive would pass the check above, so also check that each file has its expected content.
	for name, want := range map[string]string{
		"state.json": `"key": "sha256:`, "status.json": `"ready": true`, "problems.json": "[", "nginx.conf": "worker_connections 256",
		"config.txt": "proxy.mode = \"managed\"", "metrics.txt": "headgate_", "peers.json": "shop/web", "doctor.json": `"verdict"`,
		"applied.json": `"pointers"`, "goroutines.txt": "goroutine ", "files.txt": "state.log", "network.txt": "== routes",
		"reload.json": `"reload": []`, "leaked-goroutines.txt": "goroutineleak profile: total 0",
		"version.json": `"schema"`, "host.txt": "MemTotal", "error.log": "GET /cart HTTP", "manifest.json": `"vip.json": "no VIP process answers`,
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s does not hold %q:\n%.1500s", name, want, files[name])
		}
	}
}

// sendFailingRequest sends credentials to a route whose endpoint is down. That makes nginx write the request line to its error log.
func sendFailingRequest(t *testing.T, proxyAddress, token, password string) {
	t.Helper()
	got := httpclient.To(proxyAddress).Get(t.Context(), "http://shop.test/cart?token="+token, "Authorization: Basic "+password)
	if err := got.Expect(http.StatusBadGateway); err != nil {
		t.Error(err)
	}
}

func createSupportBundle(t *testing.T, g *product.Gateway) map[string]string {
	t.Helper()
	archivePath := g.Path("bundle.tar.gz")
	output, err := g.Command("support-bundle", "--out", archivePath).CombinedOutput()
	if err != nil {
		t.Fatalf("support-bundle: %v\n%s", err, output)
	}
	info, err := os.Stat(archivePath)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the bundle: %v, %v", info, err)
	}
	f, err := os.Open(archivePath)
	product.Must(t, err)
	defer func() { _ = f.Close() }()
	zipped, err := gzip.NewReader(f)
	product.Must(t, err)
	files := map[string]string{}
	archive := tar.NewReader(zipped)
	for {
		head, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		product.Must(t, err)
		text, err := io.ReadAll(archive)
		product.Must(t, err)
		files[strings.TrimPrefix(head.Name, "headgate-support/")] = string(text)
	}
}
