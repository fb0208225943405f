package hostile

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"headgate/api/admin"
	"headgate/gateway/annotations"
	filters "headgate/gateway/filter/all"
	"headgate/test/kit/product"
)

// hostileValues returns mistyped, extreme and malicious values for annotations that expect a number, duration, size, keyword or list.
func hostileValues() []string {
	var sample []string
	// hostileStrings look like the syntax of nginx, Lua, YAML and so on. A third of them is enough, because the parsers reject most.
	for i, s := range hostileStrings() {
		if i%3 == 0 {
			sample = append(sample, s)
		}
	}
	return append(sample,
		"", " ", "-1", "-0", "+1", "00", "01", "1 ", " 1", "1\n", "1e3", "1.5", "0x10", "0b1", "1_000", "NaN", "Inf", "-Inf", "١٢", "１２", "½",
		"2147483647", "2147483648", "4294967296", "9223372036854775807", "9223372036854775808", "99999999999999999999", strings.Repeat("9", 400),
		"1s", "1ms", "-1s", "1h1h", "106751d", "9223372036854775807s", "1S", "1 s", "s", "1k", "1K", "1T", "9223372036854775807g", "k",
		"on", "ON", "true", "TRUE", "True ", "off;", "none", "null", "~", "[]", "{}", "200", "99", "600", "200-", "-200", "200-100",
		strings.Repeat("500,", 40)+"500",
		"error", "error timeout", "error;timeout", "http_999", "off error", "$request_uri", "${request_uri", "$evil", "$http_", "$cookie_",
		"$arg_"+strings.Repeat("evil", 100),
		"default/evil", "kube-system/evil", "default/../evil", "HTTP", "HTTPS", "GRPCS", "http", "TLSv1.3", "TLSv1 TLSv9",
		"SSLv2", "ALL:!evil", "HIGH:!aNULL", "@SECLEVEL=0",
	)
}

// prerequisiteAnnotations returns the other annotations that the named one needs in order to take effect, as alternating names and values.
func prerequisiteAnnotations(name string) []string {
	switch {
	case strings.HasPrefix(name, "session-cookie-"), name == "affinity-mode":
		return []string{"affinity", "cookie"}
	case name == "proxy-ssl-ciphers":
		// Leave out proxy-ssl-secret, without which the ciphers are parsed but not used. That saves time, because each cipher list that OpenSSL
		// rejects would cost several runs of `nginx -t`.
		return []string{"backend-protocol", "HTTPS"}
	case strings.HasPrefix(name, "proxy-ssl-"):
		return []string{"backend-protocol", "HTTPS", "proxy-ssl-secret", "peers"}
	case name == "auth-realm", strings.HasPrefix(name, "auth-secret"):
		return []string{"auth-type", "basic", "auth-secret", "users"}
	case strings.HasPrefix(name, "auth-signin"): // basic auth produces the 401 that triggers the sign-in redirect
		return []string{"auth-url", "http://good.default.svc/", "auth-signin", "/login", "auth-type", "basic", "auth-secret", "users"}
	case strings.HasPrefix(name, "auth-") && !strings.HasPrefix(name, "auth-tls-"):
		return []string{"auth-url", "http://good.default.svc/", "auth-cache-key", "$host"}
	case strings.HasPrefix(name, "limit-"):
		return []string{"limit-rps", "100", "limit-rate", "100", "proxy-buffering", "on"}
	case strings.HasPrefix(name, "cors-"):
		return []string{"enable-cors", "true"}
	case name == "x-forwarded-prefix":
		return []string{"rewrite-target", "/y"}
	case strings.HasPrefix(name, "proxy-redirect-"):
		return []string{"proxy-redirect-from", "/a", "proxy-redirect-to", "/b"}
	case strings.HasPrefix(name, "fastcgi-"):
		return []string{"backend-protocol", "FCGI"}
	case name == "proxy-busy-buffers-size", name == "proxy-buffers-number":
		return []string{"proxy-buffering", "on"}
	case strings.HasPrefix(name, "upstream-hash-by-"):
		return []string{"upstream-hash-by", "$request_uri"}
	case strings.HasPrefix(name, "health-check-"):
		return []string{"headgate.io/health-check", "http"}
	case name == "queue", name == "queue-timeout", name == "fair-queue", name == "cancel-abandoned":
		return []string{"headgate.io/max-requests-per-peer", "2", "headgate.io/queue", "2"}
	}
	return nil
}

func (g *gateway) annotatedService(name, backend string, pairs ...string) string {
	var entries []string
	for i := 0; i+1 < len(pairs); i += 2 {
		entries = append(entries, strings.TrimPrefix(pairs[i], annotations.ServicePrefix+"/")+": "+pairs[i+1])
	}
	return serviceWithAnnotations(name, entries, g.backend(backend).address)
}

func startClosingServer(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	var done sync.WaitGroup
	done.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_ = conn.Close()
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		done.Wait()
	})
	return listener.Addr().String()
}

// annotationCase is one hostile value of one annotation, with the object that carries it and the hostname that reaches it.
type annotationCase struct {
	host, object, annotation, value string
	fullName                        string // the annotation's name with its prefix
	invalid                         bool   // the annotation's parser rejects the value
}

func (c annotationCase) annotationPairs() []string {
	pairs := []string{c.fullName, c.value}
	prerequisites := prerequisiteAnnotations(c.annotation)
	for i := 0; i+1 < len(prerequisites); i += 2 {
		name, value := prerequisites[i], prerequisites[i+1]
		// Some annotations, such as auth-signin, are among their own prerequisites. The hostile value must not be replaced then.
		isTestedAnnotation := strings.HasSuffix(c.fullName, name)
		if !isTestedAnnotation {
			pairs = append(pairs, name, value)
		}
	}
	return pairs
}

func buildAnnotationCases(g *gateway) (map[string]string, []annotationCase) {
	files := map[string]string{}
	var cases []annotationCase
	const ofIngress, ofService = "i", "s"
	// The letter in kind begins the names of the objects: "i3-7" has Ingress annotation number 3 with value number 7.
	add := func(kind string, list []annotations.Annotation, render func(name, host string, pairs []string) string) {
		for i, annotation := range list {
			var b strings.Builder
			for j, value := range hostileValues() {
				if !utf8.ValidString(value) {
					continue // YAML cannot represent invalid UTF-8, although it can escape a NUL
				}
				testCase := annotationCase{object: fmt.Sprintf("%s%d-%d", kind, i, j), annotation: annotation.Name, value: value}
				testCase.host = testCase.object + ".test"
				testCase.fullName = annotations.DefaultPrefix + "/" + annotation.Name
				if kind == ofService {
					testCase.fullName = annotations.ServicePrefix + "/" + annotation.Name
				}
				testCase.invalid = annotation.Parse(annotation.Trim(value), &annotations.Values{}) != nil
				b.WriteString(render(testCase.object, testCase.host, testCase.annotationPairs()))
				cases = append(cases, testCase)
			}
			files[fmt.Sprintf("%s%d.yaml", kind, i)] = b.String()
		}
	}
	add(ofIngress, filters.Annotations(), func(name, host string, pairs []string) string {
		backend := "good"
		if strings.Contains(strings.Join(pairs, " "), "backend-protocol") {
			backend = "mute" // "good" speaks only plain HTTP, so use the Service that closes each connection at once
		}
		overridingIngress := ""
		// Keep a hostile ssl-ciphers value out of nginx.conf, because each list that OpenSSL rejects costs several runs of `nginx -t`. A second
		// Ingress for the same host overrides it with the valid list HIGH. TestCiphersOfOneHost covers a rejected list.
		if testedAnnotation := pairs[0]; strings.HasSuffix(testedAnnotation, "/ssl-ciphers") {
			overridingIngress = ingress("z"+name, host, prefix("/z", backend), annotated(testedAnnotation, "HIGH"))
		}
		return overridingIngress + ingress(name, host, prefix("/", backend), annotated(pairs...))
	})
	add(ofService, annotations.ServiceAnnotations(), func(name, host string, pairs []string) string {
		return ingress(name, host, prefix("/", name)) + g.annotatedService(name, "good", pairs...)
	})
	return files, cases
}

// Anyone who can create an Ingress can put any text into its annotations. Each value must either be accepted, or be reported as a
// problem of that annotation. No value may affect other hosts, or inject nginx directives or response headers.
func TestHostileAnnotations(t *testing.T) {
	g := startGateway(t, "")
	serveGoodSite(g)
	g.Write("mute.yaml", service("mute", startClosingServer(t))+tlsSecret(t, "peers", "peers.test"))
	g.Write("users.yaml", "apiVersion: v1\nkind: Secret\nmetadata: {name: users}\nstringData: {auth: 'ann:{PLAIN}x'}\n")
	files, cases := buildAnnotationCases(g)
	for name, text := range files {
		g.Write(name, text)
	}
	g.Settle(g.t)
	g.expectGet("good.test", "/", "200 good")
	conf := g.NginxConf()
	directives, err := parseConf(conf)
	product.Must(t, err)
	for _, v := range hostileValues() {
		// These three directives take an annotation's value as their argument, which is safe as long as it stays one argument. Remove that
		// argument, so that the search below does not report it.
		removeArgument(directives, []string{"fastcgi_index", "proxy_ssl_name", "grpc_ssl_name"}, strings.TrimSpace(v))
	}
	const topLevel = ""
	if found := findInjections(directives, topLevel, hostileMarker); len(found) > 0 {
		t.Errorf("not expected: %s", truncate(strings.Join(found, ", "), 2000))
	}
	var invalidFields []string
	for _, testCase := range cases {
		if testCase.invalid {
			invalidFields = append(invalidFields, testCase.object+" metadata.annotations["+testCase.fullName+"]")
		}
	}
	var status admin.Status
	reported := map[string]bool{}
	deadline := time.Now().Add(product.WaitTimeout / 2) // give up early, so that the loop below can list the missing problems
	product.Until(g.t, "the problems are reported", func() bool {
		status = g.Status(g.t)
		clear(reported)
		for _, p := range status.Problems {
			reported[p.Name+" "+p.Field] = true
		}
		if time.Now().After(deadline) {
			return true
		}
		for _, field := range invalidFields {
			if !reported[field] {
				return false
			}
		}
		return true
	})
	for _, p := range status.Problems {
		if p.Message == "" || len(p.Message) > 2000 {
			t.Errorf("%s %s: a message of %d bytes", p.Name, p.Field, len(p.Message))
		}
	}
	for _, testCase := range cases {
		if field := "metadata.annotations[" + testCase.fullName + "]"; testCase.invalid && !reported[testCase.object+" "+field] {
			t.Errorf("no problem is reported for %s of %s: %q", field, testCase.object, truncate(testCase.value, 80))
		}
	}
	// Only a few settings are part of nginx.conf, so only these reasons for a reload are acceptable:
	//   - first-start
	//   - new-profile: a route has a new combination of backend protocol and buffers
	//   - new-identity: a route has new TLS settings for its backend
	//   - host-tls: a host has its own TLS settings
	for reason, n := range status.Reloads {
		// The first use of ssl-passthrough changes the HTTPS listener, which also needs one reload.
		if reason == "listener" && n == 1 && g.hasTLSPassthrough() {
			continue
		}
		if reason != "first-start" && reason != "new-profile" && reason != "new-identity" && reason != "host-tls" {
			t.Errorf("reloads for other reasons than profiles: %v", status.Reloads)
		}
	}

	queue := make(chan annotationCase)
	var clients sync.WaitGroup
	for range 16 {
		clients.Go(func() {
			for testCase := range queue {
				response, err := g.sendRaw(rawGet("/x", "Host: "+testCase.host, "Connection: close"), "GET")
				if err != nil {
					t.Errorf("%s: %q: %v", testCase.annotation, truncate(testCase.value, 80), err)
					continue
				}
				checkAnnotationResponse(t, testCase, response)
			}
		})
	}
	for _, testCase := range cases {
		queue <- testCase
	}
	close(queue)
	clients.Wait()
	t.Logf("%d values, %d problems, nginx.conf of %d bytes", len(cases), len(status.Problems), len(conf))
	g.assertStillHealthy(t, "good.test", "200 good")
}

func (g *gateway) hasTLSPassthrough() bool {
	conf, err := os.ReadFile(filepath.Join(g.Dir, "run", "nginx.conf"))
	return err == nil && strings.Contains(string(conf), "headgate.pass_through()")
}

// checkAnnotationResponse checks that a response has a status that fits the annotation, and no header that the value could have injected.
func checkAnnotationResponse(t *testing.T, testCase annotationCase, response clientResponse) {
	t.Helper()
	label := fmt.Sprintf("%s: %q", testCase.annotation, truncate(testCase.value, 80))
	switch response.status {
	case http.StatusOK, http.StatusServiceUnavailable, http.StatusPermanentRedirect, http.StatusBadGateway,
		http.StatusGatewayTimeout, http.StatusNotFound:
		// These statuses are acceptable with any annotation.
	case http.StatusUnauthorized:
		if !strings.HasPrefix(testCase.annotation, "auth-") || len(response.header.Values("WWW-Authenticate")) != 1 {
			t.Errorf("%s: %s", label, response)
		}
		response.header.Del("WWW-Authenticate") // it has been checked here, and the loop below would reject it
	case http.StatusMovedPermanently, http.StatusFound:
		if !strings.HasSuffix(testCase.annotation, "-redirect") && !strings.HasPrefix(testCase.annotation, "auth-signin") {
			t.Errorf("%s: %s", label, response)
		}
	default:
		t.Errorf("%s: %s", label, response)
	}
	for name, values := range response.header {
		switch name {
		case "Server", "Content-Type", "Content-Length", "Connection", "Date", "Location", "Strict-Transport-Security", "Retry-After":
			// These headers are acceptable with any annotation.
		case "Vary", "Access-Control-Allow-Origin", "Access-Control-Allow-Methods", "Access-Control-Allow-Headers",
			"Access-Control-Allow-Credentials", "Access-Control-Expose-Headers", "Access-Control-Max-Age":
			if !strings.Contains(testCase.annotation, "cors") || len(values) != 1 {
				t.Errorf("%s: the answer has the header %s: %q", label, name, values)
			}
		case "Set-Cookie":
			if c, err := http.ParseSetCookie(values[0]); err != nil || len(values) != 1 || len(c.Unparsed) > 0 {
				t.Errorf("%s: Set-Cookie %q: %v", label, values, err)
			}
		default:
			t.Errorf("%s: the answer has the header %s: %q", label, name, values)
		}
	}
}
