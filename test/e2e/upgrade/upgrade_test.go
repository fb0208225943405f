// Package upgrade checks that the current daemon can take over the files that earlier releases stored.
//
// The samples in testdata were written by the released binaries, and must never be regenerated. Their keys and tokens protect nothing.
//
// testdata/first-release comes from release 0.1, which served the manifests in that folder with this history:
//   - The Ingress z-younger was added later, so it loses a conflict against a-older.
//   - The Ingress "broken" (for kept.test) and the Service "plain" (with the algorithm p2c) were valid at first.
//     The mistake in "broken" was then a wrong value for ssl-redirect, which today falls back to a default.
//   - The Ingress "closed" returned 503 because of its auth-url annotation.
//
// The sample of the gossip keyring is in group/gossip.
package upgrade

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

const (
	firstRelease = "testdata/first-release"
	// sampleManifests is where the releases read their manifests.
	sampleManifests = "/srv/sample/manifests"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// Without any manifests, the daemon must keep serving the saved routes in state.log. lossguard.json tells it that objects have
// vanished, and applied.json supplies the nginx settings that those routes need.
func TestStoredStateIsServedWithoutASource(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	h.start(t)
	h.awaitOutput(t, `it listed 12 routes, 2 endpoints, 2 services, 1 secrets`, "status")
	h.awaitOutput(t, `applied [1-9]`, "status")
	h.awaitOutput(t, `serves +6 hosts, 11 routes`, "status")
	h.checkServesSample(t)
}

// With the manifests, the daemon must replace invalid objects with their versions in last-good.json. It must also decide a conflict by
// the stored times at which it first saw each object.
func TestStoredLastGoodVersionsAndAgesAreUsed(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(firstRelease+"/manifests")))
	h.start(t)
	h.awaitOutput(t, `belongs to Ingress default/a-older`, "status")
	h.awaitOutput(t, `default/plain/80: p2c`, "peers", "default/plain")
	h.checkServesSample(t)
}

// Newly written state files can contain secrets, so their permissions must not exceed those in docs/reference/files.md.
func TestModesOfStoredSecrets(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	product.Must(t, os.RemoveAll(filepath.Join(h.Dir, "state")))
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(firstRelease+"/manifests")))
	h.start(t)
	h.awaitOutput(t, `PathConflict`, "status")
	for pattern, maxMode := range map[string]fs.FileMode{
		"state": 0o750, "state/state.log": 0o640, "state/applied.json": 0o640, "state/last-good.json": 0o640,
		"state/manifests-last-good/*": 0o600,
		"state/bodies/*":              0o700, "run/tls/*": 0o640, "run/admin": 0o750, "run/proxy": 0o750,
	} {
		product.Until(t, pattern+" is written", func() bool {
			files, _ := filepath.Glob(filepath.Join(h.Dir, pattern))
			for _, file := range files {
				info, err := os.Stat(file)
				if os.IsNotExist(err) {
					return false // a temporary file was renamed meanwhile
				}
				product.Must(t, err)
				if mode := info.Mode().Perm(); mode&^maxMode != 0 {
					t.Errorf("%s has mode %#o, want at most %#o", file, mode, maxMode)
				}
			}
			return len(files) > 0
		})
	}
}

// host is a gateway in its own network namespace, where the fixed ports of the sample's backends are free.
type host struct {
	*product.Gateway
	network *netns.Namespace
}

// newHost copies a sample's state folder and starts its backends, but not the daemon.
func newHost(t *testing.T, sample, settings string) host {
	t.Helper()
	h := host{product.NewGateway(t, settings), netns.New(t)}
	product.Must(t, os.CopyFS(filepath.Join(h.Dir, "state"), os.DirFS(sample+"/state")))
	lossGuardPath := h.statePath("lossguard.json") // contains the path of the manifests, which differs in the test
	product.Must(t, os.WriteFile(lossGuardPath, bytes.ReplaceAll(read(t, lossGuardPath), []byte(sampleManifests), []byte(h.Manifests)), 0o600))

	h.newBackend(t, "127.0.0.1:8080").Start()
	secure := h.newBackend(t, "127.0.0.1:8443")
	secure.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, MinVersion: tls.VersionTLS12}
	secure.StartTLS()
	return h
}

// statePath returns the path of a file in the state folder.
func (h host) statePath(name string) string { return filepath.Join(h.Dir, "state", name) }

// newBackend returns an unstarted server that responds with the request's path.
func (h host) newBackend(t *testing.T, address string) *httptest.Server {
	t.Helper()
	s := &httptest.Server{Config: &http.Server{
		ReadHeaderTimeout: product.WaitTimeout,
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.URL.Path) }),
	}}
	product.Must(t, h.network.Do(func() (err error) {
		s.Listener, err = net.Listen("tcp", address)
		return err
	}))
	t.Cleanup(s.Close)
	return s
}

func (h host) start(t *testing.T) {
	t.Helper()
	product.Must(t, h.network.Do(func() error {
		h.Start()
		return nil
	}))
}

// awaitOutput repeats a headgate command until its output matches the regular expression.
func (h host) awaitOutput(t *testing.T, pattern string, command ...string) {
	t.Helper()
	var out []byte
	defer func() { t.Logf("headgate %s:\n%s", command, out) }()
	product.Until(t, pattern, func() bool {
		out, _ = h.Command(command...).CombinedOutput() // status exits with 1 while degraded
		return regexp.MustCompile(pattern).Match(out)
	})
}

// checkServesSample checks the routes that all samples have, and that the daemon has not rejected any stored file.
func (h host) checkServesSample(t *testing.T) {
	t.Helper()
	for url, want := range map[string]string{
		"http://shop.test/": "308", "https://shop.test/a": "200 /a from shop.test", "http://rewrite.test/api/x": "200 /v1/x",
		"http://closed.test/": "503", "http://mutual.test/": "200 /", "http://kept.test/": "200 /", "http://moved.test/": "404",
		"http://contested.test/": "200 /",
	} {
		if got := h.get(t, url); got != want {
			t.Errorf("GET %s: %q, want %q", url, got, want)
		}
	}
	if refused, _ := filepath.Glob(filepath.Join(h.Dir, "state", "*.refused")); len(refused) > 0 {
		t.Errorf("files were refused: %v", refused)
	}
}

// get returns the response's status. For a 200, it appends the body and, over TLS, the common name of the certificate.
func (h host) get(t *testing.T, url string) string {
	t.Helper()
	response := httpclient.Client{HTTP: h.HTTP, HTTPS: h.HTTPS, Dial: h.network.Dial}.Get(t.Context(), url).Must(t)
	switch {
	case response.Status != http.StatusOK:
		return fmt.Sprint(response.Status)
	case response.TLS != nil:
		return fmt.Sprintf("200 %s from %s", response.Body, response.CommonName())
	}
	return "200 " + response.Body
}

func read(t *testing.T, file string) []byte {
	t.Helper()
	content, err := os.ReadFile(file)
	product.Must(t, err)
	return content
}
