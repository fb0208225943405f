// Package upgrade starts today's daemon on the files that a released one has stored.
//
// The samples were written by the binaries of the releases, and must never be regenerated. Their keys and tokens protect nothing.
// For testdata/first-release, release 0.1 served the manifests
// beside it, at first without the Ingress z-younger, and with good versions of the Ingress broken (for kept.test) and of the Service
// plain (with p2c). The Ingress closed was closed by auth-url then. The gossip keyring has its sample in group/gossip.
// The wrong value of broken was that of ssl-redirect, which has a default by now.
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

// With an empty source, lossguard.json keeps the state log in force, and applied.json brings the profiles that it needs.
func TestStoredStateIsServedWithoutASource(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	h.start(t)
	h.await(t, `it listed 12 routes, 2 endpoints, 2 services, 1 secrets`, "status")
	h.await(t, `applied [1-9]`, "status")
	h.await(t, `serves +6 hosts, 11 routes`, "status")
	h.servesSample(t)
}

// With the source, last-good.json stands in for broken objects, and the first-seen times decide a conflict.
func TestStoredVersionsAndAgesCount(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(firstRelease+"/manifests")))
	h.start(t)
	h.await(t, `belongs to Ingress default/a-older`, "status")
	h.await(t, `default/plain/80: p2c`, "peers", "default/plain")
	h.servesSample(t)
}

// What a daemon stores for the same manifests has the modes that docs/reference/files.md promises.
func TestModesOfStoredSecrets(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	product.Must(t, os.RemoveAll(filepath.Join(h.Dir, "state")))
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(firstRelease+"/manifests")))
	h.start(t)
	h.await(t, `PathConflict`, "status")
	for pattern, most := range map[string]fs.FileMode{
		"state": 0o750, "state/state.log": 0o640, "state/applied.json": 0o640, "state/last-good.json": 0o640, "state/manifests-last-good/*": 0o600,
		"state/bodies/*": 0o700, "run/tls/*": 0o640, "run/admin": 0o750, "run/proxy": 0o750,
	} {
		product.Until(t, pattern+" is written", func() bool {
			files, _ := filepath.Glob(filepath.Join(h.Dir, pattern))
			for _, file := range files {
				info, err := os.Stat(file)
				if os.IsNotExist(err) {
					return false // a temporary file was renamed meanwhile
				}
				product.Must(t, err)
				if mode := info.Mode().Perm(); mode&^most != 0 {
					t.Errorf("%s has mode %#o, want at most %#o", file, mode, most)
				}
			}
			return len(files) > 0
		})
	}
}

// host has a network of its own, where the ports of the sample's backends are free.
type host struct {
	*product.Gateway
	network *netns.Namespace
}

func newHost(t *testing.T, sample, settings string) host {
	t.Helper()
	h := host{product.NewGateway(t, settings), netns.New(t)}
	product.Must(t, os.CopyFS(filepath.Join(h.Dir, "state"), os.DirFS(sample+"/state")))
	guard := h.stored("lossguard.json") // it names its source
	product.Must(t, os.WriteFile(guard, bytes.ReplaceAll(read(t, guard), []byte(sampleManifests), []byte(h.Manifests)), 0o600))

	h.backend(t, "127.0.0.1:8080").Start()
	secure := h.backend(t, "127.0.0.1:8443")
	secure.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, MinVersion: tls.VersionTLS12}
	secure.StartTLS()
	return h
}

// stored is the path of a file in the state directory.
func (h host) stored(name string) string { return filepath.Join(h.Dir, "state", name) }

// backend answers with the path that it was asked for.
func (h host) backend(t *testing.T, address string) *httptest.Server {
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

// await repeats a command until its output matches.
func (h host) await(t *testing.T, pattern string, command ...string) {
	t.Helper()
	var out []byte
	defer func() { t.Logf("headgate %s:\n%s", command, out) }()
	product.Until(t, pattern, func() bool {
		out, _ = h.Command(command...).CombinedOutput() // status exits with 1 while degraded
		return regexp.MustCompile(pattern).Match(out)
	})
}

func (h host) servesSample(t *testing.T) {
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

// get returns the status and, of a good answer, the body and the name in the certificate.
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
