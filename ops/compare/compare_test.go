package compare

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/test/kit/testcert"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// The key is fixed, so the same name always gives the same certificate.
func selfSigned(name string) tls.Certificate {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotAfter: time.Date(2040, 1, 1, 0, 0, 0, 0, time.UTC),
	}
	return *testcert.Sign(nil, key, template)
}

// The gateway has a certificate for each name; the first is the default.
func startGateway(t *testing.T, handler http.HandlerFunc, names ...string) Address {
	httpServer, httpsServer := httptest.NewServer(handler), httptest.NewUnstartedServer(handler)
	// Before it compares, Run checks that each port is open. Discard the TLS handshake errors that this check causes.
	httpsServer.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	httpsServer.TLS = &tls.Config{}
	for _, name := range names {
		httpsServer.TLS.Certificates = append(httpsServer.TLS.Certificates, selfSigned(name))
	}
	httpsServer.StartTLS()
	t.Cleanup(httpServer.Close)
	t.Cleanup(httpsServer.Close)
	port := func(s *httptest.Server) uint16 { return netip.MustParseAddrPort(s.Listener.Addr().String()).Port() }
	return Address{"127.0.0.1", port(httpServer), port(httpsServer)}
}

// reply returns a handler with a fixed response. Headers have the form "Name: value". The word RANDOM becomes new random text each time.
func reply(status int, body string, headers ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		for _, header := range headers {
			name, value, _ := strings.Cut(header, ": ")
			w.Header().Add(name, strings.ReplaceAll(value, "RANDOM", rand.Text()))
		}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, strings.ReplaceAll(body, "RANDOM", rand.Text()))
	}
}

// roundRobin uses the handlers in turn, like pods that respond differently.
func roundRobin(handlers ...http.HandlerFunc) http.HandlerFunc {
	var turn atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		earlierRequests := int(turn.Add(1) - 1)
		handler := handlers[earlierRequests%len(handlers)]
		handler(w, r)
	}
}

func hangUp(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// The rate is high, so no test waits.
func testOptions(before, after Address) Options {
	return Options{Old: before, New: after, Rate: 10000, Timeout: time.Minute}
}

func runComparison(t *testing.T, o Options, requests ...request) Report {
	t.Helper()
	p := &Plan{}
	for _, r := range requests {
		p.add(r)
	}
	report, err := Run(t.Context(), p, o)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

func differenceTitles(r Report) string {
	var list []string
	for _, d := range r.Differences {
		list = append(list, d.Title())
	}
	return strings.Join(list, "; ")
}

// The scheme "" means both HTTP and HTTPS.
func get(scheme, target string) request {
	return request{method: "GET", scheme: scheme, host: "shop.test", target: target}
}

// If the statuses differ, nothing else is reported.
func TestReportedDifferences(t *testing.T) {
	const nginx404 = "<html>\r\n<head><title>404 Not Found</title></head>\r\n<body>\r\n<center><h1>404 Not Found</h1></center>\r\n" +
		"<hr><center>nginx</center>\r\n</body>\r\n</html>\r\n"
	const nosniff = "X-Content-Type-Options: nosniff"
	ok, bodyA, bodyB := reply(200, "ok"), reply(200, "a"), reply(200, "b")
	redirectTo := func(location string) http.HandlerFunc { return reply(302, "RANDOM", "Location: "+location) }
	withHeaders := func(headers ...string) http.HandlerFunc { return reply(200, "ok", headers...) }
	for name, c := range map[string]struct {
		before, after http.HandlerFunc
		want          string
	}{
		"the product's own headers":                   {withHeaders("Server: a", "X-Request-Id: 1"), withHeaders("Server: b", "Via: c"), ""},
		"only the status is reported":                 {withHeaders("X-Team: a"), reply(503, "busy"), "status 200 -> 503"},
		"no answer":                                   {ok, hangUp, "no-answer 200 -> connection closed"},
		"a status that the old gateway also returns":  {roundRobin(ok, reply(429, "")), ok, ""},
		"a status that the old gateway never returns": {roundRobin(ok, reply(429, "")), reply(404, ""), "status 200 -> 404"},
		"a body":                        {bodyA, bodyB, "body"},
		"a random body":                 {reply(200, "RANDOM"), reply(200, "RANDOM"), ""},
		"the old gateway's pods differ": {roundRobin(bodyA, bodyA, bodyB), bodyB, ""},
		"the new gateway's pods differ": {bodyA, roundRobin(bodyB, bodyA), ""},
		// The error pages that nginx, Traefik ("404 page not found") and headgate ("404 Not Found") generate themselves count as equal.
		"built-in pages":  {reply(404, nginx404), reply(404, "404 page not found\n"), ""},
		"headgate's page": {reply(404, nginx404), reply(404, "404 Not Found\n"), ""},
		// Traefik adds the header nosniff to its own error page. Losing that header counts only if a backend has sent it.
		"the header of Traefik's page": {reply(404, "404 page not found\n", nosniff), reply(404, "404 Not Found\n"), ""},
		"nosniff from a backend":       {withHeaders(nosniff), ok, "header X-Content-Type-Options"},
		"the challenge on a page":      {reply(401, "", "WWW-Authenticate: Basic"), reply(401, ""), "header Www-Authenticate"},
		"HSTS over http":               {withHeaders("Strict-Transport-Security: max-age=1"), ok, ""}, // clients ignore it without TLS
		"a redirect without a path":    {redirectTo("https://shop.test/"), redirectTo("https://shop.test"), ""},
		"the page of an application":   {reply(404, "<html><p>No such article</p></html>"), reply(404, nginx404), "body"},
		"headers": {
			withHeaders("X-Team: a", "X-Frame-Options: DENY"), withHeaders("X-Team: b", "Vary: Origin"),
			"header Vary; header X-Frame-Options; header X-Team",
		},
		"the order within a header":    {withHeaders("Vary: Origin, Accept"), withHeaders("Vary: accept", "Vary: origin"), ""},
		"a random header":              {withHeaders("X-Nonce: RANDOM"), withHeaders("X-Nonce: RANDOM"), ""},
		"a random header that is lost": {withHeaders("X-Nonce: RANDOM"), ok, "header X-Nonce"},
		"the value of a cookie": {
			withHeaders("Set-Cookie: id=1; Path=/; Expires=a"), withHeaders("Set-Cookie: id=2; expires=b; path=/"), "",
		},
		"the attributes of a cookie": {withHeaders("Set-Cookie: id=1; Secure"), withHeaders("Set-Cookie: id=1"), "cookie id"},
		"a relative redirect":        {redirectTo("http://shop.test:80/login"), redirectTo("login"), ""},
		"another redirect":           {redirectTo("/login?a=1"), redirectTo("/signin?b=1"), "redirect"},
		"a random parameter":         {redirectTo("/login?state=RANDOM&rd=%2Fa"), redirectTo("/login?state=RANDOM&rd=/a"), ""},
		"a changed parameter beside a random one": {
			redirectTo("/login?state=RANDOM&rd=a"), redirectTo("/login?state=RANDOM&rd=b"), "redirect parameter rd=…",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := runComparison(t, testOptions(startGateway(t, c.before), startGateway(t, c.after)), get(schemeHTTP, "/"))
			if got := differenceTitles(r); got != c.want {
				t.Errorf("got the differences %q, want %q: %+v", got, c.want, r)
			}
			wantAlike, wantDifferent := 1, 0
			if c.want != "" {
				wantAlike, wantDifferent = 0, 1
			}
			if r.Alike != wantAlike || r.Different != wantDifferent {
				t.Errorf("want %d alike and %d different requests: %+v", wantAlike, wantDifferent, r)
			}
		})
	}
}

// The first name in each list is that of the default certificate. Two different default certificates do not count as a difference, but
// losing the certificate for shop.test does.
func TestCertificatesAreChosenByName(t *testing.T) {
	ok := reply(200, "ok")
	for _, c := range []struct{ before, after, want string }{
		{"fake.old", "fake.new", ""},
		{"fake.old shop.test", "fake.new shop.test", ""},
		{"fake.old shop.test", "fake.new", "certificate"},
	} {
		o := testOptions(startGateway(t, ok, strings.Fields(c.before)...), startGateway(t, ok, strings.Fields(c.after)...))
		if got := differenceTitles(runComparison(t, o, get("", "/"))); got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func TestHSTSCountsOnlyWithACertificateForTheHost(t *testing.T) {
	for certHost, want := range map[string]string{"shop.test": "header Strict-Transport-Security", "other.test": ""} {
		withHSTS := startGateway(t, reply(200, "ok", "Strict-Transport-Security: max-age=1"), certHost)
		withoutHSTS := startGateway(t, reply(200, "ok"), certHost)
		o := testOptions(withHSTS, withoutHSTS)
		if got := differenceTitles(runComparison(t, o, get(schemeHTTPS, "/"))); got != want {
			t.Errorf("with a certificate for %s: %q, want %q", certHost, got, want)
		}
	}
}

// Only the two gateways may get requests. Neither a redirect, nor HTTP_PROXY, nor a path that looks like a host may lead to a third server.
// Each request target must arrive unchanged, and without the cookies of earlier responses.
func TestOnlyTheTwoAddressesGetRequests(t *testing.T) {
	third := startGateway(t, func(http.ResponseWriter, *http.Request) { t.Error("a third server got a request") })
	elsewhere := fmt.Sprintf("127.0.0.1:%d", third.HTTP)
	var mu sync.Mutex
	got := map[string]int{}
	record := func(side string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			got[side+" "+r.Host+r.RequestURI+r.Header.Get("Cookie")]++ // a stored cookie would change the key
			reply(302, "", "Location: http://"+elsewhere, "Set-Cookie: a=b")(w, r)
		}
	}
	t.Setenv("HTTP_PROXY", "http://"+elsewhere)
	targets := []string{"//" + elsewhere + "/a%2Fb", "/a/../%41|?", "/"}
	want := map[string]int{}
	var requests []request
	for _, target := range targets {
		requests = append(requests, get(schemeHTTP, target))
		want["old shop.test"+target], want["new shop.test"+target] = 2, 1 // the old gateway is always asked twice
	}
	runComparison(t, testOptions(startGateway(t, record("old")), startGateway(t, record("new"))), requests...)
	mu.Lock()
	defer mu.Unlock()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

// Every secret value contains the word SECRET, and the gateways echo them in many places. The word must not appear in the report.
func TestNoSecretIsReported(t *testing.T) {
	// leak returns a handler that puts secrets into all parts of a redirect URL, into headers and into cookies. It echoes the request's
	// secrets, and adds some of its own. Each value includes the gateway's name (side), so that it appears in the report as a difference.
	leak := func(side string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			serverSecret := "SECRET" + side + "own"
			reply(302, r.RequestURI,
				"Location: https://user:"+serverSecret+"@"+side+".test/"+url.QueryEscape(r.RequestURI)+";jsessionid="+serverSecret+
					"?code="+serverSecret+"&"+serverSecret+"=#"+serverSecret,
				"Link: </next?page="+serverSecret+">; rel=next", "X-Auth-Request: "+serverSecret,
				"X-Lower: "+side+strings.ToLower(r.URL.Query().Get("token")),
				"X-Echo: "+side+r.URL.Query().Get("token")+" "+r.RequestURI+" "+r.Header.Get("Cookie")+" SECRETcookie"+side,
				"Set-Cookie: "+side+"=SECRETcookie"+side+"; "+serverSecret, "Set-Cookie: SECRETnameless"+side, "Set-Cookie: SECRETpadded"+side+"==",
			)(w, r)
		}
	}
	// This response has a malformed header line, which Go's HTTP client quotes in its error.
	broken := func(w http.ResponseWriter, r *http.Request) {
		if c, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nSECRETline\r\n\r\n")
			_ = c.Close()
		}
	}
	for _, newGateway := range []http.HandlerFunc{leak("b"), reply(200, ""), broken} {
		o := testOptions(startGateway(t, leak("a")), startGateway(t, newGateway))
		o.Header = http.Header{"Cookie": {"a=SECRETone; b=SECRETtwo"}}
		r := runComparison(t, o, get(schemeHTTP, "/x?token=SECRET%2Fquery&SECRETbare&SECRETpad="))
		text, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		if r.Different != 1 {
			t.Errorf("want one different request: %s", text)
		}
		if strings.Contains(strings.ToUpper(string(text)), "SECRET") {
			t.Errorf("the report contains a secret: %s", text)
		}
		if !strings.Contains(string(text), "/x?token=…") {
			t.Errorf("want the request with its query values hidden: %s", text)
		}
	}
}

// closedPort reserves a port of loopback that refuses connections, by binding a socket without listening on it.
func closedPort(t *testing.T) uint16 {
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Close(socket) })
	bindErr := syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	name, err := syscall.Getsockname(socket)
	if err = errors.Join(bindErr, err); err != nil {
		t.Fatal(err)
	}
	return uint16(name.(*syscall.SockaddrInet4).Port)
}

func TestDifferentAndClosedPorts(t *testing.T) {
	// Each gateway redirects to its own HTTPS port, which is known only after the gateway has started.
	startRedirectingGateway := func() Address {
		var port atomic.Uint32
		a := startGateway(t, func(w http.ResponseWriter, r *http.Request) {
			reply(308, "", fmt.Sprintf("Location: https://shop.test:%d/", port.Load()))(w, r)
		})
		port.Store(uint32(a.HTTPS))
		return a
	}
	before, after := startRedirectingGateway(), startRedirectingGateway()
	closed := closedPort(t)
	httpClosed := Address{Host: after.Host, HTTP: closed, HTTPS: after.HTTPS}
	onlyHTTPS := Address{Host: after.Host, HTTPS: after.HTTPS} // has no HTTP port at all
	allClosed := Address{Host: after.Host, HTTP: closed, HTTPS: closed}

	report := runComparison(t, testOptions(before, after), get("", "/"))
	if report.Alike != 2 {
		t.Errorf("redirects to each gateway's own port must be alike for both schemes: %+v", report)
	}
	report = runComparison(t, testOptions(before, httpClosed), get("", "/"))
	if differenceTitles(report) != "no-answer 308 -> connection refused" {
		t.Errorf("want the closed port reported as a difference: %+v", report)
	}
	report = runComparison(t, testOptions(before, onlyHTTPS), get("", "/"))
	if report.Requests != 1 || len(report.Notes) != 1 {
		t.Errorf("want one request for HTTPS, and one note about HTTP: %+v", report)
	}

	httpPlan := &Plan{}
	httpPlan.add(get(schemeHTTP, "/"))
	_, err := Run(t.Context(), httpPlan, testOptions(before, allClosed))
	if err == nil || !strings.HasPrefix(err.Error(), "the new gateway") {
		t.Errorf("with all ports closed, want an error about the new gateway, got %v", err)
	}
	_, err = Run(t.Context(), httpPlan, testOptions(before, onlyHTTPS))
	if !errors.Is(err, ErrNoCommonScheme) {
		t.Errorf("want ErrNoCommonScheme, got %v", err)
	}
}

// failingTransport counts requests and fails them without using the network, so that synctest's fake clock can advance.
type failingTransport struct{ requests atomic.Int64 }

func (f *failingTransport) RoundTrip(*http.Request) (*http.Response, error) {
	f.requests.Add(1)
	return nil, io.EOF
}

func TestTheRateIsBoundedAndAnInterruptionEndsTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fakeNetwork, transport := &failingTransport{}, &http.Transport{}
		transport.RegisterProtocol(schemeHTTP, fakeNetwork)
		g := &gateway{timeout: time.Second, transports: map[string]*http.Transport{schemeHTTP: transport}}
		done := 0
		r := runner{Options: Options{Rate: 20, Progress: func(n, _ int) { done = n }}, oldGateway: g, newGateway: g}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second+time.Millisecond)
		defer cancel()
		requests := slices.Repeat([]request{get(schemeHTTP, "/")}, 1000)
		report := summarize(requests, r.compareAll(ctx, requests), nil)
		if sent := fakeNetwork.requests.Load(); sent != 20*10 {
			t.Errorf("sent %d requests, want 20 per second for 10 s", sent)
		}
		if done == 0 {
			t.Error("no progress was reported")
		}
		if report.Requests != done || report.Unanswered != done {
			t.Errorf("want all %d finished requests reported as unanswered: %+v", done, report)
		}
	})
}

func TestReportMatchesGoldenFile(t *testing.T) {
	// The old gateway responds alike on all paths. The new gateway differs on /cart and /v1, and lacks the certificate of blog.test. It also
	// lacks the header Vary on all paths, but the option Ignore below hides that difference.
	before := reply(200, "RANDOM", "X-Team: a", "Vary: Origin")
	after := func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/cart":
			reply(302, "", "Location: /login?next=cart")(w, r)
		case strings.HasPrefix(r.URL.Path, "/v1"):
			reply(200, "", "X-Team: b")(w, r)
		default:
			reply(200, "RANDOM", "X-Team: a")(w, r)
		}
	}
	p := newTestPlan(Plan{}, testManifests)
	p.FromObjects()
	o := testOptions(startGateway(t, before, "fake.old", "blog.test"), startGateway(t, after, "fake.new"))
	var err error
	if o.Ignore, err = ParseIgnore([]string{"header:vary"}); err != nil {
		t.Fatal(err)
	}
	report, err := Run(t.Context(), p, o)
	if err != nil {
		t.Fatal(err)
	}
	got, err := json.MarshalIndent(report, "", "  ")
	if *update && err == nil {
		err = os.WriteFile("testdata/report.json", got, 0o600)
	}
	want, readErr := os.ReadFile("testdata/report.json")
	if diff := cmp.Diff(string(want), string(got)); diff != "" || errors.Join(err, readErr) != nil {
		t.Errorf("%v (-want +got; -update rewrites):\n%s", errors.Join(err, readErr), diff)
	}
}

func TestParseIgnore(t *testing.T) {
	for word, valid := range map[string]bool{
		"body": true, "cookie:id": true, "header": true, "headers": false, "header:": false, "status:404": false,
	} {
		if _, err := ParseIgnore([]string{word}); (err == nil) != valid {
			t.Errorf("%s: got the error %v, want valid = %t", word, err, valid)
		}
	}
}
