package upgrade

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/product"
)

// release03 is the folder of a sample: the files that release 0.3 left on a host. The host had been upgraded from the sample of release
// 0.2. It served the manifests of both samples, with 16 hostnames and 21 routes in all.
//
// The host had a Lua plugin, an included nginx directive and a GeoIP database, and could reach an ACME CA and an identity provider. A
// user logged in (see the file "cookie"), a response was cached, and 127.0.0.1 used two of the three requests of its quota.
//
// The subfolders secrets and gateway-api, and webhook.json, come from a daemon with a real API server. The default certificate is
// omitted, to keep its private key out of the repository.
const release03 = "testdata/0.3"

var sample03 = policySample{
	dir: release03, recordedAt: time.Date(2026, time.December, 28, 13, 12, 0, 0, time.UTC), hosts: 16, routes: 21, gossipKeyID: "388d3f58",
}

type policySample struct {
	dir string
	// recordedAt is a time shortly after the sample was written, when its cookie, JWT, quota and cached response were valid.
	recordedAt    time.Time
	hosts, routes int
	// furtherRules counts the rules after the first in all routes of Gateway API. The guard against losses leaves them out.
	furtherRules int
	gossipKeyID  string // identifies the key that is active in the stored keyring
	// sessionCookies maps the name of a file with the cookie of a sticky session to the URL that has set it.
	sessionCookies map[string]string
	hasLogout      bool
}

const settings03 = `
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2, includeDir: DIR}
pluginDir: DIR/plugins
geoipDatabase: DIR/countries.mmdb
acme: {email: ops@example.com, ca: "https://127.0.0.1:14000/dir"}
`

// newHost prepares a host that cannot reach the CA or the identity provider, and whose plugin, directive and database are corrupt.
// Everything that it serves must therefore come from the stored files.
func (s policySample) newHost(t *testing.T) host {
	t.Helper()
	dir := product.PublicDir(t)
	for _, folder := range []string{"/plugins", "/server"} {
		product.Must(t, os.Mkdir(dir+folder, 0o755))
	}
	for _, file := range []string{"/plugins/hello.lua", "/server/own.conf", "/countries.mmdb"} {
		product.Must(t, os.WriteFile(dir+file, []byte("damaged {"), 0o644))
	}

	// Run nginx through a wrapper that sets its clock back to the time of the recording.
	clock := product.NewClock(t)
	clock.Jump(t, time.Until(s.recordedAt))

	h := newHostWithVIP(t, s.dir, strings.ReplaceAll(settings03, "DIR", dir))
	// Set the binary in the environment, because HEADGATE_TEST_PROXY would override a setting in headgate.yaml.
	h.Env = append(h.Env, "HEADGATE_PROXY_BINARY="+product.WrapProxy(t, product.Proxy(), clock.Variables))
	// Open the cache files to all users, because git does not store file owners, and nginx's workers may run as another user.
	_, err := h.network.Shell("chmod -R a+rwX " + h.statePath("bodies/*"))
	product.Must(t, err)
	return h
}

func (s policySample) checkServedWithoutManifests(t *testing.T) {
	h := s.newHost(t)
	h.start(t)
	h.awaitOutput(t, fmt.Sprintf(`it listed %d routes`, s.routes-s.furtherRules), "status")
	h.awaitOutput(t, fmt.Sprintf(`serves +%d host(name)?s`, s.hosts), "status")
	s.checkServedBy(t, h)
}

func (s policySample) checkRebuiltFromManifests(t *testing.T) {
	h := s.newHost(t)
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(release02+"/manifests")))
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(s.dir+"/manifests")))
	product.Must(t, os.Remove(h.statePath("state.log"))) // forces the daemon to rebuild all routes
	h.start(t)
	h.awaitOutput(t, fmt.Sprintf(`serves +%d host(name)?s, %d routes`, s.hosts, s.routes), "status")
	h.awaitOutput(t, `acme.example.com +ACME, valid +CN=Pebble`, "certificates")
	h.awaitOutput(t, `name: note`, "get", "note") // a manifest that was stored with `headgate apply`
	h.Settle(t)
	s.checkServedBy(t, h)
	// The sample's API token must still be able to list the problems, one of which is a Conflict.
	got := h.curl(t, "--oauth2-bearer", s.readTrimmed(t, "token"), "http://127.0.0.1:9792/api/v1/problems")
	if !strings.Contains(got, "Conflict") {
		t.Errorf("the token gets %q", got)
	}
}

func (s policySample) checkServedBy(t *testing.T, h host) {
	t.Helper()
	h.checkServesSample02(t)
	expect := func(want, url string, options ...string) {
		t.Helper()
		options = append(options, "--include", "--connect-to", ":80:"+h.HTTP, "--connect-to", ":443:"+h.HTTPS, url)
		if got := h.curl(t, options...); !strings.Contains(got, want) {
			t.Errorf("GET %s: want %q in:\n%s", url, want, got)
		}
	}
	expect("200 OK", "http://login.example.com/", "--cookie", s.readTrimmed(t, "cookie"))
	expect("error: 401", "http://login.example.com/", "--data", "x")
	if s.hasLogout {
		expect("error: 401", "http://login.example.com/", "--data", "x", "--cookie", s.readTrimmed(t, "logged-out-cookie"))
	}
	expect("200 OK", "http://jwt.example.com/", "--oauth2-bearer", s.readTrimmed(t, "jwt"))
	expect("error: 401", "http://jwt.example.com/")
	// The stored quota has one of its three requests left.
	expect("200 OK", "http://quota.example.com/third")
	expect("error: 429", "http://quota.example.com/fourth")
	// The stored GeoIP database puts 192.0.2.1 in an allowed country, but not the loopback address.
	expect("200 OK", "http://country.example.com/", "--interface", "192.0.2.1")
	expect("error: 403", "http://country.example.com/")
	expect("X-Cache-Status: MISS", "http://cache.example.com/stored") // a write may have invalidated the stored response
	expect("\r\nhello", "http://plugin.example.com/")
	expect("X-Own: kept", "http://kept.test/") // the included nginx directive
	expect("issuer: CN=Pebble", "https://acme.example.com/", "--insecure", "--verbose")
	// The proxy replaces a session cookie that it does not recognize.
	for file, url := range s.sessionCookies {
		got := h.curl(t, "--cookie", s.readTrimmed(t, file), "--include", "--connect-to", ":80:"+h.HTTP, url)
		if !strings.Contains(got, "200 OK") || strings.Contains(got, "Set-Cookie") {
			t.Errorf("GET %s: the session has not continued:\n%s", url, got)
		}
	}
}

func (s policySample) readTrimmed(t *testing.T, name string) string {
	t.Helper()
	return strings.TrimSpace(string(read(t, s.dir+"/"+name)))
}
