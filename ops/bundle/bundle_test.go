package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/config"
	"headgate/group/gossip"
)

func unpack(t *testing.T, in io.Reader) map[string]string {
	t.Helper()
	zipped, err := gzip.NewReader(in)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	archive := tar.NewReader(zipped)
	for {
		head, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(archive)
		if err != nil {
			t.Fatal(err)
		}
		if head.Mode != 0o600 || !strings.HasPrefix(head.Name, archiveRoot) {
			t.Errorf("%s has mode %o, want a file with mode 600 in %s", head.Name, head.Mode, archiveRoot)
		}
		files[strings.TrimPrefix(head.Name, archiveRoot)] = string(text)
	}
}

func privateKey(t *testing.T) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
}

// formsOf returns the forms of a secret that must not appear in a bundle: plain, base64, quoted, and each of its long lines.
func formsOf(secret string) []string {
	list := []string{secret, base64.StdEncoding.EncodeToString([]byte(secret)), strings.Trim(fmt.Sprintf("%q", secret), `"`)}
	for line := range strings.Lines(secret) {
		line = strings.TrimSpace(line)
		if len(line) > 16 && !strings.HasPrefix(line, "-----") {
			list = append(list, line)
		}
	}
	return list
}

// The first secret in the list is the gossip key, which protects the messages between gateway hosts.
func hostWithSecrets(t *testing.T) (c config.Config, secrets []string) {
	t.Helper()
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	kubeconfigKey, defaultKey, peerKey := privateKey(t), privateKey(t), privateKey(t)
	// Besides the configured gossip key, the state directory holds a second one, from a key rotation.
	gossipKey, rotatedGossipKey := gossip.NewSecret(), gossip.NewSecret()
	c = config.Default()
	c.StateDir, c.RuntimeDir = filepath.Join(dir, "state"), filepath.Join(dir, "run")
	c.Metrics.Listen, c.VIP.MetricsListen = "", "" // there are no running processes whose metrics could be collected
	c.Gossip.KeyFile = write("gossip.key", gossipKey.Reveal()+"\n")
	c.Gossip.Peers = []string{"192.0.2.11"}
	c.VIP.Interface = "eth0"
	c.VIP.Addresses = []string{"192.0.2.10"}
	c.VIP.Notify = []string{"/usr/local/bin/notify", "--password", "notify-password-1"}
	write("state/gossip.keyring", rotatedGossipKey.Reveal()+"\nturn 1\n")
	write("state/default.key", defaultKey)
	write("run/tls/peer.pem", "-----BEGIN CERTIFICATE-----\nMIIBdDCCARqgAwIBAgIBATAKBggqhkjOPQQDAjANMQsw\n-----END CERTIFICATE-----\n"+peerKey)
	write("run/nginx.conf", "daemon off; # X\n")
	write("token", "token-of-a-file-77\n")
	c.Kubeconfig = write("kubeconfig", `
apiVersion: v1
kind: Config
current-context: a
contexts: [{name: a, context: {cluster: c, user: token}}]
clusters: [{name: c, cluster: {server: "https://admin:password-in-url@192.0.2.1:6443"}}]
users:
  - {name: token, user: {token: opaque-token-12345}}
  - {name: file, user: {tokenFile: token}}
  - {name: basic, user: {username: admin, password: correct-horse}}
  - {name: key, user: {client-certificate-data: "", client-key-data: `+base64.StdEncoding.EncodeToString([]byte(kubeconfigKey))+`}}
  - {name: exec, user: {exec: {apiVersion: client.authentication.k8s.io/v1, command: get-token,
      interactiveMode: Never, env: [{name: X, value: secret-of-plugin}]}}}
`)
	c.Clusters = []config.Cluster{
		{Name: "blue", Home: true, Kubeconfig: c.Kubeconfig},
		{Name: "green", Kubeconfig: write("green", "{apiVersion: v1, kind: Config, users: [{name: u, user: {token: of-the-green-cluster}}]}")},
	}
	return c, []string{
		gossipKey.Reveal(), rotatedGossipKey.Reveal(), kubeconfigKey, defaultKey, peerKey, "notify-password-1", "password-in-url",
		"opaque-token-12345", "token-of-a-file-77", "correct-horse", "secret-of-plugin", "of-the-green-cluster",
	}
}

func TestNoSecretIsInABundle(t *testing.T) {
	c, secrets := hostWithSecrets(t)
	gossipKey := secrets[0]
	unknownKey := privateKey(t)
	jwt := "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJoZWFkZ2F0ZSJ9.c2lnbmF0dXJlLXNpZ25hdHVyZQ"
	// The bundle includes the output of `headgate doctor`. Simulate the worst case: that output leaks all known secrets, plus others that
	// can only be recognized by their shape.
	leak := []byte(strings.Join(secrets, " ") + "\n" + unknownKey + jwt +
		"\nAuthorization: Basic YWRtaW46aHVudGVyMg==\nCookie: session=cookie-of-somebody\nheadgate join headgate-join-1.abcdef.0123\n" +
		"password=\"of-nobody\"\n")
	for _, s := range secrets {
		leak = append(leak, base64.StdEncoding.EncodeToString([]byte(s))+"\n"...)
		leak = append(leak, fmt.Sprintf("{%q: %q}\n", "leak", s)...)
	}
	// The secrets that occur only in doctor's output must not appear in the bundle either.
	secrets = append(secrets, unknownKey, jwt, "YWRtaW46aHVudGVyMg==", "cookie-of-somebody", "headgate-join-1.abcdef", "of-nobody")

	var out bytes.Buffer
	subject := Subject{
		Config: c, File: filepath.Join(t.TempDir(), "headgate.yaml"), Version: map[string]string{"version": "v1"}, Now: time.Unix(1e9, 0),
		// Doctor's error leaks a secret as well.
		Doctor: func(context.Context) ([]byte, error) { return leak, fmt.Errorf("it leaks, too: %s", gossipKey) },
	}
	manifest, err := Write(t.Context(), &out, subject)
	if err != nil {
		t.Fatal(err)
	}
	files := unpack(t, &out)
	for name, text := range files {
		for _, secret := range secrets {
			for _, form := range formsOf(secret) {
				if strings.Contains(text, form) {
					t.Errorf("%s holds %q", name, form)
				}
			}
		}
	}
	// The useful content must still be there. The manifest, which is the bundle's table of contents, must name what could not be collected.
	for name, want := range map[string]string{
		"version.json":   `"version": "v1"`,
		"config.txt":     `vip.notify = ["/usr/local/bin/notify","[secret `,
		"kubeconfig.txt": "user basic: password [secret ",
		"nginx.conf":     "daemon off;",
		"files.txt":      "default.key",
		"network.txt":    "== neighbours",
		"host.txt":       "== /proc/meminfo",
		"doctor.json":    "[secret ",
		manifestName:     `"status.json": "no headgate daemon answers`, // no daemon runs in this test
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s does not hold %q:\n%.2000s", name, want, files[name])
		}
	}
	var stored Manifest
	if err := json.Unmarshal([]byte(files[manifestName]), &stored); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(stored.Files, manifest.Files) {
		t.Errorf("the stored manifest names %v, want %v", stored.Files, manifest.Files)
	}
	if len(files) != len(stored.Files)+1 {
		t.Errorf("the bundle has %d files, want the manifest and the %d that it names", len(files), len(stored.Files))
	}
	if !stored.Made.Equal(subject.Now) {
		t.Errorf("the manifest has the time %v, want %v", stored.Made, subject.Now)
	}
	if !strings.Contains(stored.Missing["doctor.json"], "it leaks, too: [secret ") {
		t.Errorf("want doctor's error with the secret hidden, got %q", stored.Missing["doctor.json"])
	}
}

func TestHashesMatchOnlyForEqualSecretsInOneBundle(t *testing.T) {
	s, other := newScrubber(), newScrubber()
	s.learn("first-secret")
	s.learn("second-secret")
	text := string(s.scrubText([]byte("a first-secret, b second-secret, c first-secret")))
	words := strings.Split(text, ", ")
	first := strings.TrimPrefix(words[0], "a ")
	second := strings.TrimPrefix(words[1], "b ")
	firstAgain := strings.TrimPrefix(words[2], "c ")
	if first != firstAgain {
		t.Errorf("want the same placeholder for equal secrets, got %q", text)
	}
	if first == second {
		t.Errorf("want different placeholders for different secrets, got %q", text)
	}
	if s.placeholderFor("first-secret") == other.placeholderFor("first-secret") {
		t.Error("two bundles use the same hash key, so a guessed secret could be verified")
	}
}

// The scrubber knows no secrets here, so it must recognize them by their shape. Harmless text must not get a placeholder.
// No secret is hexadecimal, because a placeholder's random hash could contain it.
func TestScrubbedTexts(t *testing.T) {
	for _, c := range []struct{ name, in, mustHave, mustLack string }{
		{name: "query", in: `request: "GET /cart?token=xyz&x=1 HTTP/1.1", host: "shop"`, mustHave: `GET /cart?[secret `, mustLack: "xyz"},
		{
			name: "key in JSON", in: `{"key":"-----BEGIN EC PRIVATE KEY-----\nMHcCAQ\n-----END EC PRIVATE KEY-----\n"}`,
			mustHave: `{"key":"[secret `, mustLack: "MHcCAQ",
		},
		{name: "key cut off", in: "x -----BEGIN PRIVATE KEY-----\nMHcCAQ", mustHave: "x [secret ", mustLack: "MHcCAQ"},
		{name: "bearer", in: "authorization: Bearer abcdefghijkl", mustHave: "authorization: Bearer [secret ", mustLack: "abcdefghijkl"},
		{name: "URL", in: "proxy http://user:hunter2@10.0.0.1/", mustHave: "http://user:[secret ", mustLack: "hunter2"},
		{name: "token in a URL", in: "clone https://glpat-12345@git.example.com/x", mustHave: "https://[secret ", mustLack: "glpat"},
		{name: "no user in a URL", in: "see https://example.com/a@b", mustHave: "https://example.com/a@b", mustLack: "[secret"},
		{name: "cookie", in: `"Set-Cookie": "INGRESSCOOKIE=vwxyz; Path=/"`, mustHave: `"Set-Cookie": "[secret `, mustLack: "vwxyz"},
		{name: "password", in: `{"password": "hunter2", "user": "x"}`, mustHave: `"user": "x"`, mustLack: "hunter2"},
		{
			name: "words", in: "the token expires on Sunday, the secret shop/tls is missing",
			mustHave: "the token expires on Sunday, the secret shop/tls is missing", mustLack: "[secret",
		},
		{name: "certificate", in: "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----", mustHave: "MIIB", mustLack: "[secret"},
	} {
		got := string(newScrubber().scrubLog([]byte(c.in)))
		if !strings.Contains(got, c.mustHave) || strings.Contains(got, c.mustLack) {
			t.Errorf("%s: got %q, want a text with %q and without %q", c.name, got, c.mustHave, c.mustLack)
		}
	}
}

func TestEveryFormOfASecretIsFound(t *testing.T) {
	const secret = `pä"ss\w<or>d&1 2/3+4%`
	s := newScrubber()
	s.learn(secret)
	quoted, err := json.Marshal(secret)
	if err != nil {
		t.Fatal(err)
	}
	for _, form := range []string{
		secret, string(quoted), fmt.Sprintf("%q", secret), fmt.Sprintf("%+q", secret), url.QueryEscape(secret), url.PathEscape(secret),
		url.UserPassword("u", secret).String(),
		base64.StdEncoding.EncodeToString([]byte(secret)), hex.EncodeToString([]byte(secret)),
	} {
		got := string(s.scrubText([]byte("before " + form + " after")))
		if !strings.HasPrefix(got, "before ") || !strings.HasSuffix(got, " after") {
			t.Errorf("%s: want the surrounding text kept, got %s", form, got)
		}
		const partOfSecret = "d&1"
		if !strings.Contains(got, "[secret ") || strings.Contains(got, partOfSecret) {
			t.Errorf("%s: want a placeholder instead of the secret, got %s", form, got)
		}
	}
}

// FuzzScrub checks that a known secret never appears in the output, whatever text surrounds it.
func FuzzScrub(f *testing.F) {
	f.Add("a ", "secret-1", " b")
	f.Add("-----BEGIN PRIVATE KEY-----", "aaaaaaaa", "?")
	f.Add("password=", "[secret 0", "x")
	f.Fuzz(func(t *testing.T, before, secret, after string) {
		secret = strings.TrimSpace(secret)
		// Skip secrets that could occur by chance inside the placeholder itself.
		if len(secret) < 16 || strings.Contains("[secret 0123456789abcdef]", secret) {
			return
		}
		s := newScrubber()
		s.learn(secret)
		if out := string(s.scrubLog([]byte(before + secret + after))); strings.Contains(out, secret) {
			t.Errorf("%q holds %q", out, secret)
		}
	})
}
