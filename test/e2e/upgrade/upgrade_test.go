// Package upgrade checks that the current daemon can take over the files that earlier releases stored.
//
// A "sample" is a folder in testdata with the files of one release. For example, testdata/first-release has two parts:
//   - state is the state directory that the binary of release 0.1 wrote. Never regenerate it. Its keys and tokens protect nothing.
//   - manifests holds the Kubernetes objects that the tests give to the current daemon. They may be edited. For example, if the daemon
//     learns to accept an annotation that is meant to be invalid here, replace that annotation with another invalid one.
//
// These objects of the sample are special:
//   - The Ingresses a-older and z-younger both define contested.test. The daemon saw a-older first, so a-older wins.
//   - The Ingress "broken" has a valid version for kept.test in the state. Its manifest is for moved.test, and has an invalid use-regex
//     annotation. So the daemon must keep serving kept.test.
//   - The Service "plain" has a valid version with the load-balancing algorithm p2c in the state. Its manifest names an unknown algorithm.
//   - The Ingress "closed" has an allowlist-source-range annotation that cannot be enforced, so it fails closed with 503.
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
	// sampleManifests is the folder from which the earlier releases read their manifests when they wrote the samples.
	sampleManifests = "/srv/sample/manifests"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// The daemon starts with an empty manifest directory. The file lossguard.json records how many objects release 0.1 has served, so the
// daemon treats the empty directory as a sudden loss, and does not apply it. It must keep serving the routes that are saved in state.log,
// with the nginx settings that are saved in applied.json.
func TestStoredStateIsServedWithoutASource(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	h.start(t)
	h.awaitOutput(t, `it listed 12 routes, 2 endpoints, 2 services, 1 secrets`, "status") // the counts in lossguard.json
	h.awaitOutput(t, `applied [1-9]`, "status", "--verbose")                              // nginx has a routing state: its revision is not 0
	h.awaitOutput(t, `serves +6 host(name)?s, 11 routes`, "status")                       // all 12 routes except that of z-younger
	h.checkServesCommonRoutes(t)
}

// With the manifests, the daemon must replace invalid objects with their versions in last-good.json. It must also decide a conflict by
// the stored times at which it first saw each object.
func TestStoredLastGoodVersionsAndAgesAreUsed(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(firstRelease+"/manifests")))
	h.start(t)
	h.awaitOutput(t, `belongs to Ingress default/a-older`, "status")
	h.awaitOutput(t, `default/plain/80: p2c`, "backends", "default/plain")
	h.checkServesCommonRoutes(t)
}

// Newly written state files can contain secrets, so their permissions must not exceed those in docs/reference/files.md.
func TestModesOfStoredSecrets(t *testing.T) {
	t.Parallel()
	h := newHost(t, firstRelease, "")
	product.Must(t, os.RemoveAll(filepath.Join(h.Dir, "state")))
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(firstRelease+"/manifests")))
	h.start(t)
	h.awaitOutput(t, `PathConflict`, "status") // the conflict over contested.test shows that the daemon has read the manifests
	for pattern, maxMode := range map[string]fs.FileMode{
		"state":                       0o750,
		"state/state.log":             0o640,
		"state/applied.json":          0o640,
		"state/last-good.json":        0o640,
		"state/manifests-last-good/*": 0o600,
		"state/bodies/*":              0o700,
		"run/tls/*":                   0o640,
		"run/admin":                   0o750,
		"run/proxy":                   0o750,
	} {
		product.Until(t, pattern+" is written", func() bool {
			files, _ := filepath.Glob(filepath.Join(h.Dir, pattern))
			for _, file := range files {
				info, err := os.Stat(file)
				if os.IsNotExist(err) {
					return false // a temporary file was renamed meanwhile
				}
				product.Must(t, err)
				mode := info.Mode().Perm()
				if excessPermissions := mode &^ maxMode; excessPermissions != 0 {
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

func newHost(t *testing.T, sample, settings string) host {
	t.Helper()
	h := host{product.NewGateway(t, settings), netns.New(t)}
	product.Must(t, os.CopyFS(filepath.Join(h.Dir, "state"), os.DirFS(sample+"/state")))
	lossGuardPath := h.statePath("lossguard.json") // contains the path of the manifests, which differs in the test
	product.Must(t, os.WriteFile(lossGuardPath, bytes.ReplaceAll(read(t, lossGuardPath), []byte(sampleManifests), []byte(h.Manifests)), 0o600))

	// The samples' endpoints are a plain HTTP backend, and an HTTPS backend that requires a client certificate.
	h.newBackend(t, "127.0.0.1:8080").Start()
	secure := h.newBackend(t, "127.0.0.1:8443")
	secure.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, MinVersion: tls.VersionTLS12}
	secure.StartTLS()
	return h
}

func (h host) statePath(name string) string { return filepath.Join(h.Dir, "state", name) }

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

func (h host) awaitOutput(t *testing.T, pattern string, command ...string) {
	t.Helper()
	var out []byte
	defer func() { t.Logf("headgate %s:\n%s", command, out) }()
	product.Until(t, pattern, func() bool {
		out, _ = h.Command(command...).CombinedOutput() // status exits with 1 while degraded
		return regexp.MustCompile(pattern).Match(out)
	})
}

func (h host) checkServesCommonRoutes(t *testing.T) {
	t.Helper()
	for url, want := range map[string]string{
		"http://shop.test/":         "308",
		"https://shop.test/a":       "200 /a from shop.test",
		"http://rewrite.test/api/x": "200 /v1/x",
		"http://closed.test/":       "503",   // the Ingress "closed"
		"http://mutual.test/":       "200 /", // the backend requires a client certificate from the gateway
		"http://kept.test/":         "200 /", // the last valid version of the Ingress "broken"
		"http://moved.test/":        "404",   // the invalid version of that Ingress
		"http://contested.test/":    "200 /", // a-older serves it; the Service of z-younger does not exist
	} {
		if got := h.get(t, url); got != want {
			t.Errorf("GET %s: %q, want %q", url, got, want)
		}
	}
	// If the daemon cannot use a state file, it sets the file aside as <name>.refused.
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
