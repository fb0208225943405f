package acceptance

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// startWithConfigMap starts a gateway that takes settings from an ingress-nginx ConfigMap. The ConfigMap is empty at first, but must exist,
// because a new gateway serves nothing without it.
func startWithConfigMap(t *testing.T, extra string) *gateway {
	t.Helper()
	files := map[string]string{"nginx.yaml": entries{}.asConfigMap("nginx")}
	return startWithFiles(t, files, "compat: {ingressNginx: {configMap: default/nginx}}\n"+extra)
}

type entries map[string]string

func (e entries) asConfigMap(name string) string {
	data, _ := json.Marshal(e)
	return fmt.Sprintf("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\ndata: %s\n", name, data)
}

func (g *gateway) setConfigMap(data entries, more ...string) {
	g.t.Helper()
	g.Write("nginx.yaml", join(append(more, data.asConfigMap("nginx"))...))
	g.Settle(g.t)
}

// keyProblem returns the joined messages of the problems that the gateway reports for one key of the ConfigMap. With the key "", it
// returns those about the ConfigMap as a whole, whose field is empty.
func (g *gateway) keyProblem(key string) (messages string) {
	for _, p := range g.problemsOf("nginx") {
		if p.field == "data["+key+"]" || p.field == key {
			messages += p.message
		}
	}
	return messages
}

func (g *gateway) expectContains(text string, parts ...string) {
	g.t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			g.t.Errorf("%q is missing in %.2000q", part, text)
		}
	}
}

// expectHeaderValues checks the values of the listed headers. Several values are joined by "|", and "" means that the header is absent.
func (g *gateway) expectHeaderValues(h http.Header, want entries) {
	g.t.Helper()
	for name, value := range want {
		if got := strings.Join(h.Values(name), "|"); got != value {
			g.t.Errorf("%s: %q, want %q", name, got, value)
		}
	}
}

func TestConfigMapRestrictions(t *testing.T) {
	t.Parallel()
	g := startWithConfigMap(t, "useForwardedHeaders: true\ntrustedProxies: [127.0.0.0/8]")
	auth := g.startAuthServer("auth", httptest.NewServer)
	g.applyAuth(
		echoIngress("plain"), // has no annotations, so only the ConfigMap applies
		echoIngress("own", "allowlist-source-range", "192.0.2.0/24", "enable-global-auth", "false"), // overrides the ConfigMap
		echoIngress("wide", "configuration-snippet", "allow all; add_header X-Snippet yes;"),        // tries to admit every client
		ingress("free", "plain.test", "/noauth", "Prefix", "echo"),                                  // the path that no-auth-locations exempts
	)
	const plainURL, ownURL = "http://plain.test/", "http://own.test/"
	const from = "X-Forwarded-For: "

	g.subtest("blocked addresses, user agents and referers", func(t *testing.T) {
		g.setConfigMap(
			entries{"block-cidrs": "192.0.2.7, 2001:db8::/32", "block-user-agents": `~*badbot,"Exact One"`, "block-referers": `~spam\.example`})
		for _, header := range []string{
			from + "192.0.2.7", from + "2001:db8::1", "User-Agent: a BadBot/2", "User-Agent: exact one", "Referer: http://spam.example/",
		} {
			g.expectResponse(plainURL, "403", header)
			g.expectResponse("https://unknown.test/", "403", header)
		}
		g.expectResponse(ownURL, "403", from+"192.0.2.7")
		// These headers only resemble the blocked ones. A quoted user agent must match as a whole, and "~" is case-sensitive.
		g.expectResponse(ownURL, "200 echo", from+"192.0.2.8", "User-Agent: Exact One more", "Referer: http://SPAM.example/")
		g.expectContains(g.Output("explain", plainURL, "--client", "192.0.2.7"), "403", "block-cidrs")

		reloadsBefore := fmt.Sprint(g.Status(g.t).Reloads)
		// The new block-cidrs applies. The new pattern is invalid in PCRE, so the previous block-user-agents stays in effect.
		g.setConfigMap(entries{"block-cidrs": "192.0.2.8", "block-user-agents": "~[:alpha:]"})
		g.expectResponse(plainURL, "200 echo", from+"192.0.2.7")
		g.expectResponse(plainURL, "403", from+"192.0.2.8")
		g.expectResponse(plainURL, "403", "User-Agent: badbot")
		if now := fmt.Sprint(g.Status(g.t).Reloads); now != reloadsBefore {
			t.Errorf("reloads went from %s to %s", reloadsBefore, now)
		}
	})
	g.subtest("lists outlast a wrong value and a deletion", func(*testing.T) {
		// The snippet "allow all" of wide.test cannot lift the ConfigMap's allow-list, but the annotation of own.test replaces that list.
		expectListsApply := func() {
			g.expectResponse(plainURL, "200 echo", from+"10.0.0.1")
			g.expectResponse(plainURL, "403", from+"10.0.0.2")
			g.expectResponse("http://wide.test/", "403", from+"192.0.2.1")
			g.expectResponse(plainURL, "403", from+"192.0.2.1")
			g.expectResponse(ownURL, "200 echo", from+"192.0.2.1")
		}
		g.setConfigMap(entries{"whitelist-source-range": "10.0.0.0/8", "denylist-source-range": "10.0.0.2"})
		expectListsApply()
		g.setConfigMap(entries{"whitelist-source-range": "10.0.0.0/33", "denylist-source-range": "x"})
		expectListsApply()
		g.Write("nginx.yaml", entries{}.asConfigMap("other")) // deletes the ConfigMap "nginx", by replacing it with another
		g.await("the deletion", func() bool { return strings.Contains(g.keyProblem(""), "no longer exists") })
		expectListsApply()
	})
	g.subtest("global snippets apply while those of Ingresses do not", func(*testing.T) {
		g.setConfigMap(entries{"allow-snippet-annotations": "false", "server-snippet": "location /metrics { deny all; }"})
		g.expectResponse(plainURL+"metrics", "403")
		g.expectResponse(plainURL, "200 echo")
		// The snippet of wide.test would add X-Snippet, but snippet annotations are turned off.
		g.expectHeaderValues(g.mustRequest(httpclient.Request{URL: "http://wide.test/"}).Header, entries{"X-Snippet": ""})
	})
	g.subtest("global authentication", func(t *testing.T) {
		// An invalid URL fails closed, except on own.test, which opts out of the global authentication.
		g.setConfigMap(entries{"global-auth-url": "no url"})
		g.expectResponse(plainURL, "503")
		g.expectResponse(ownURL, "200 echo", from+"192.0.2.1")
		g.setConfigMap(entries{
			"global-auth-url": "http://auth.default.svc/check", "global-auth-method": "POST", "global-auth-response-headers": "X-User",
			"global-auth-snippet": "proxy_set_header X-Site $host;", "no-auth-locations": "/noauth", "enable-underscores-in-headers": "true",
		})
		g.expectResponse(plainURL, "401")
		g.expectResponse(plainURL+"noauth", "200 echo")
		// The backend must get X-User from that response, and must not get the client's look-alike X_User.
		response := g.expectResponse(plainURL, "200 echo", "Verdict: 200", "Reply: X-User: ann", "X_User: bob")
		g.expectHeaderValues(response.Echo.Header, entries{"X-User": "ann", "X_User": ""})
		if asked := auth.Last(); asked == nil || asked.Method != http.MethodPost || asked.Header.Get("X-Site") != "plain.test" {
			t.Errorf("the server was asked %+v", asked)
		}
	})
}

// requestViaLoadBalancer sends a request after the given PROXY protocol header ("" for none), as a load balancer would. It returns the
// headers that the backend receives.
func (g *gateway) requestViaLoadBalancer(address, proxyProtocolHeader string, header ...string) http.Header {
	g.t.Helper()
	conn, err := net.Dial("tcp", address)
	product.Must(g.t, err)
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_, _ = io.WriteString(conn, proxyProtocolHeader)
	if address == g.HTTPS {
		conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
	}
	_, _ = io.WriteString(conn, "GET / HTTP/1.1\r\n"+strings.Join(append(header, "Host: plain.test"), "\r\n")+"\r\n\r\n")
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	product.Must(g.t, err)
	var received backend.Request
	if err := json.NewDecoder(res.Body).Decode(&received); err != nil {
		g.t.Fatalf("status %d: %v", res.StatusCode, err)
	}
	return received.Header
}

func TestConfigMapClientAddress(t *testing.T) {
	t.Parallel()
	g := startWithConfigMap(t, "")
	g.applyAuth(echoIngress("plain"))
	// Headers of the PROXY protocol. v1 is from 192.168.0.1, and each use appends the destination port. v2 is from 192.168.0.2 to port 8443.
	const v1 = "PROXY TCP4 192.168.0.1 192.168.0.11 56324 "
	const v2 = "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xc0\xa8\x00\x02\xc0\xa8\x00\x0b\xdc\x04\x20\xfb"
	forwardingHeaders := []string{"X-Forwarded-For: 203.0.113.1", "X-Forwarded-Proto: https", "CF-Connecting-IP: 203.0.113.2"}
	forwarded := func(client, port, scheme string) entries {
		return entries{"X-Forwarded-For": client, "X-Forwarded-Port": port, "X-Forwarded-Proto": scheme}
	}
	_, httpPort, _ := net.SplitHostPort(g.HTTP)

	g.subtest("PROXY protocol", func(*testing.T) {
		g.setConfigMap(entries{"use-proxy-protocol": "true"})
		// The PROXY header overrides the forwarding headers. If it names the destination port 443, the request counts as HTTPS.
		g.expectHeaderValues(g.requestViaLoadBalancer(g.HTTP, v1+"1234\r\n", forwardingHeaders...), forwarded("192.168.0.1", "1234", "http"))
		g.expectHeaderValues(g.requestViaLoadBalancer(g.HTTP, v1+"443\r\n"), forwarded("192.168.0.1", "443", "https"))
		g.expectHeaderValues(g.requestViaLoadBalancer(g.HTTPS, v2), forwarded("192.168.0.2", "8443", "https"))
		// A load balancer sends PROXY UNKNOWN with its health checks. The connection's own addresses count then.
		g.expectHeaderValues(g.requestViaLoadBalancer(g.HTTP, "PROXY UNKNOWN\r\n"), forwarded("127.0.0.1", httpPort, "http"))
		g.expectContains(g.Output("explain", "http://plain.test/"), "default/echo")
	})
	// The test connects from 127.0.0.1, which is outside the trusted range, so both kinds of headers are ignored.
	g.setConfigMap(entries{"use-proxy-protocol": "true", "use-forwarded-headers": "true", "proxy-real-ip-cidr": "192.168.0.0/16"})
	g.expectHeaderValues(g.requestViaLoadBalancer(g.HTTP, v1+"443\r\n", forwardingHeaders...), forwarded("127.0.0.1", httpPort, "http"))
	// Without the PROXY protocol, the client IP comes from X-Forwarded-For. compute-full-forwarded-for appends the connection's own address to
	// that header. The scheme comes from X-Forwarded-Proto, and implies the port 443.
	g.setConfigMap(entries{"use-forwarded-headers": "true", "compute-full-forwarded-for": "true"})
	g.expectHeaderValues(g.requestViaLoadBalancer(g.HTTP, "", forwardingHeaders...), forwarded("203.0.113.1, 127.0.0.1", "443", "https"))
	// Here the client IP comes from CF-Connecting-IP, and X-Forwarded-Proto is ignored.
	g.setConfigMap(entries{"enable-real-ip": "true", "forwarded-for-header": "CF-Connecting-IP"})
	g.expectHeaderValues(g.requestViaLoadBalancer(g.HTTP, "", forwardingHeaders...), forwarded("203.0.113.2", httpPort, "http"))
}

func TestConfigMapHeaders(t *testing.T) {
	t.Parallel()
	g := startWithConfigMap(t, "")
	g.startAuthServer("auth", httptest.NewServer)
	g.applyAuth(
		echoIngress("plain"),
		echoIngress("own", "custom-headers", "own"), entries{"X-Frame-Options": "SAMEORIGIN"}.asConfigMap("own"),
		ingress("replies", "replies.test", "/", "Prefix", "auth"),
	)
	largeToken := "Authorization: " + strings.Repeat("t", 24<<10) // too large for the default header buffers, but not for 32k
	g.expectResponse("http://plain.test/", "400", largeToken)
	const odd = `a"; } \ {`                                                                 // would break nginx.conf if it were not escaped
	responseHeaders := entries{"X-Frame-Options": "DENY", "X_Host": "$host$literal_dollar"} // $literal_dollar stands for a dollar sign
	backendHeaders := entries{"X-Route": "${namespace}/$ingress_name", "X-Odd": odd, "x-forwarded-proto": "https", "X-Drop": ""}
	g.setConfigMap(entries{
		"large-client-header-buffers": "4 32k", "enable-underscores-in-headers": "true", "add-headers": "default/out",
		"proxy-set-headers": "default/in",
		"hide-headers":      "X-Powered-By,Server", "global-allowed-response-headers": "X-Frame-Options",
		"proxy-add-original-uri-header": "true", "generate-request-id": "false",
	}, responseHeaders.asConfigMap("out"), backendHeaders.asConfigMap("in"))
	for name, wantFrameOptions := range map[string]string{"plain": "DENY", "own": "SAMEORIGIN"} {
		// Api_Key may pass. The other two names with underscores are removed, because a backend could mistake them for trusted headers.
		response := g.expectResponse("http://"+name+".test/a?b", "200 echo", largeToken, "Api_Key: 1", "X_Forwarded_For: 10.0.0.1",
			"Remote_User: bob", "X-Drop: 1")
		g.expectHeaderValues(response.Echo.Header, entries{
			"Api_Key": "1", "X_Forwarded_For": "", "Remote_User": "", "X-Drop": "", "X-Route": "default/" + name, "X-Odd": odd,
			"X-Forwarded-Proto": "https", "X-Original-URI": "/a?b", "X-Request-ID": "",
		})
		g.expectHeaderValues(response.Header, entries{"X-Frame-Options": wantFrameOptions, "X_Host": name + ".test$", "Server": ""})
	}
	// replies.test leads to the fake server "auth", which responds with 401 and with the header that each "Reply" names. The ConfigMap hides
	// X-Powered-By, and replaces X-Frame-Options.
	g.expectHeaderValues(g.expectResponse("https://replies.test/", "401", "Reply: X-Powered-By: PHP", "Reply: X-Frame-Options: ALLOW").Header,
		entries{"X-Powered-By": "", "X-Frame-Options": "DENY"})
	g.expectHeaderValues(g.expectResponse("http://unknown.test/", "404").Header, entries{"X-Frame-Options": "DENY", "Server": ""})
	g.expectResponse("http://plain.test/", "400", largeToken+largeToken) // 24 KiB is too large even for the new buffers
}

func TestConfigMapCompression(t *testing.T) {
	t.Parallel()
	needDebianModule(t, "Brotli")
	g := startWithConfigMap(t, "")
	g.applyAuth(echoIngress("plain"))
	g.setConfigMap(entries{
		"use-gzip": "true", "gzip-level": "5", "gzip-min-length": "1k", "gzip-types": "text/html application/json",
		"enable-brotli": "true", "brotli-level": "6", "brotli-min-length": "10", "brotli-types": "text/plain",
	})
	// The 404 page is text/plain, so it gets Brotli. The backend's JSON is only listed for gzip, so it stays uncompressed while it is shorter
	// than 1k.
	g.expectHeaderValues(g.expectResponse("http://unknown.test/", "404", "Accept-Encoding: gzip, br").Header, entries{
		"Content-Encoding": "br", "Vary": "Accept-Encoding",
	})
	g.expectHeaderValues(g.expectResponse("http://plain.test/", "200 echo", "Accept-Encoding: gzip, br").Header,
		entries{"Content-Encoding": ""})
	// The backend echoes the long path, which makes its JSON longer than 1k. Go's client adds Accept-Encoding: gzip and decompresses the
	// response, so only the missing Content-Length shows the compression.
	g.expectHeaderValues(g.expectResponse("http://plain.test/"+strings.Repeat("a", 1024), "200 echo").Header, entries{
		"Vary": "Accept-Encoding", "Content-Length": "",
	})
	g.expectContains(g.NginxConf(), "gzip_comp_level 5;", "brotli_comp_level 6;")
}

func TestConfigMapTLS(t *testing.T) {
	t.Parallel()
	g := startWithConfigMap(t, "")
	g.applyAuth(ingress("a", "*.a.test", "/", "Prefix", "echo", tlsSection("a", "*.a.test")), tlsSecret(t, "a", "a", "*.a.test"))
	handshake := func(name string) string {
		conn, err := tls.Dial("tcp", g.HTTPS, &tls.Config{InsecureSkipVerify: true, ServerName: name})
		if err != nil {
			return err.Error()
		}
		defer func() { _ = conn.Close() }()
		return tls.CipherSuiteName(conn.ConnectionState().CipherSuite)
	}
	// By default, headgate prefers AES-128 for TLS 1.3. Setting ssl-ciphers restores OpenSSL's own order, which has AES-256 first.
	g.expectContains(handshake("www.a.test"), "TLS_AES_128_GCM_SHA256")
	g.setConfigMap(entries{"ssl-ciphers": "ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-ECDSA-AES128-GCM-SHA256"})
	g.await("TLS 1.3 has OpenSSL's order", func() bool { return handshake("www.a.test") == "TLS_AES_256_GCM_SHA384" })

	// Set a valid cipher and then an invalid one. The valid one must stay, and the other keys of the second update must still apply.
	g.setConfigMap(entries{"ssl-protocols": "TLSv1.2", "ssl-ciphers": "ECDHE-ECDSA-AES256-GCM-SHA384"})
	g.setConfigMap(entries{
		"ssl-protocols": "TLSv1.2", "ssl-ciphers": "NO-SUCH-CIPHER", "ssl-reject-handshake": "true",
		"hsts-max-age": "60", "hsts-include-subdomains": "false", "hsts-preload": "true", "http-redirect-code": "301",
	})
	g.expectContains(g.keyProblem("ssl-ciphers"), "does not accept", "last good value")
	g.expectContains(g.Output("check"), "ssl-ciphers: the proxy does not accept it")
	g.expectContains(handshake("www.a.test"), "ECDHE_ECDSA_WITH_AES_256_GCM_SHA384")
	// ssl-reject-handshake rejects a client that names an unknown host, or no host.
	g.expectContains(handshake("unknown.test"), "remote error")
	g.expectContains(handshake(""), "remote error")
	g.expectResponse("http://www.a.test/", "301")
	g.expectHeaderValues(g.expectResponse("https://www.a.test/", "200 echo").Header,
		entries{"Strict-Transport-Security": "max-age=60; preload"})
}

// The ConfigMap sets the defaults of annotations. They apply to a.test, while own.test overrides some of them. Both hosts lead to the fake
// server "auth", which responds with 401 unless the request header Verdict names another status.
func TestConfigMapDefaults(t *testing.T) {
	t.Parallel()
	g := startWithConfigMap(t, "errorBackend: default/echo\nhttp: {largeHeaderBufferSize: 64KiB}\n")
	g.startAuthServer("auth", httptest.NewServer)
	g.applyAuth(ingress("a", "a.test", "/", "Prefix", "auth"),
		ingress("own", "own.test", "/", "Prefix", "auth",
			annotations("proxy-buffer-size", "4k", "custom-http-errors", "418", "proxy-body-size", "1m")))
	data := entries{
		"proxy-body-size": "1k", "proxy-buffer-size": "64k", "proxy-cookie-path": "/in /out", "app-root": "/app",
		"custom-http-errors": "404, 503",
	}
	g.setConfigMap(data)
	// `largeReply` makes the backend send a response header of 40,000 bytes. The request carries that header too, which is why the gateway is
	// started with a larger largeHeaderBufferSize.
	largeReply := "Reply: X-Large: " + strings.Repeat("a", 40_000)
	post := func(host string) string {
		return fmt.Sprint(g.mustRequest(httpclient.Request{URL: "http://" + host + "/x", Method: http.MethodPost,
			Body: strings.Repeat("a", 2000)}).Status)
	}
	g.expectResponse("http://a.test/", "302") // app-root redirects
	g.expectHeaderValues(g.expectResponse("http://a.test/x", "401", largeReply, "Reply: Set-Cookie: a=b; Path=/in").Header,
		entries{"Set-Cookie": "a=b; Path=/out"})
	g.expectResponse("http://own.test/x", "502", largeReply)        // the response header exceeds this Ingress's buffer of 4k
	g.expectResponse("http://a.test/x", "200 echo", "Verdict: 404") // the error backend replaces the 404
	g.expectResponse("http://own.test/x", "404", "Verdict: 404")    // this Ingress intercepts only 418
	g.expectContains(post("a.test"), "413")                         // the 2000 bytes exceed the ConfigMap's 1k
	g.expectContains(post("own.test"), "401")                       // here they reach the backend, which responds with its default 401

	g.subtest("commands see the same settings", func(t *testing.T) {
		g.expectContains(g.Output("status"), "default/nginx changes maxBodySize")
		g.expectContains(g.Output("render"), "proxy_buffer_size 64k;")
		g.expectContains(g.Output("explain", "http://a.test/", "--manifests", g.Manifests), "/app")
		// The gateway already serves these manifests, so diff must find nothing to push to nginx, no reload, and no new or resolved problem.
		g.expectContains(g.Output("diff", "-o", "json", "--manifests", g.Manifests), `"pushes": []`, `"reloads": []`, `"new": []`, `"gone": []`)
		// Compare the running configuration with a folder that has another ConfigMap. Its value "soon" is invalid.
		other := t.TempDir()
		product.Replace(t, filepath.Join(other, "nginx.yaml"), entries{"block-cidrs": "192.0.2.0/24", "keep-alive": "soon"}.asConfigMap("nginx"))
		g.expectContains(g.Output("diff", "--manifests", other), "block.cidrs", "192.0.2.0/24", "global-setting", `"soon"`)
	})
	g.subtest("the file wins, even with a default", func(t *testing.T) {
		// headgate.yaml overrides the ConfigMap's limit of 1k, although 1MiB is the default value. The other keys, such as app-root, still apply.
		product.Replace(t, g.Config, product.Read(t, g.Config)+"maxBodySize: 1MiB\n")
		g.expectContains(g.Output("reload"), "maxBodySize")
		g.setConfigMap(data)
		g.expectContains(g.keyProblem("proxy-body-size"), `"1k"`, `maxBodySize in headgate.yaml is "1MiB"`)
		g.expectContains(post("a.test"), "401")
		g.expectResponse("http://a.test/", "302")
	})
}

func TestConfigMapAccessLog(t *testing.T) {
	t.Parallel()
	file := filepath.Join(product.PublicDir(t), "access.log")
	g := startWithConfigMap(t, "accessLog: {path: "+file+"}")
	g.applyAuth(ingress("a", "a.test", "/shop", "Prefix", "echo"))
	// The field "all" uses every variable that headgate supports in a log format.
	g.setConfigMap(entries{
		"log-format-escape-json": "true", "skip-access-log-urls": "/shop/health",
		"log-format-upstream": `{"uri": "$request_uri", "agent": "$http_user_agent", "token": "$http_authorization", "odd": "'; }",
			"route": "$namespace $ingress_name $service_name $service_port $location_path", "all": "$` +
			strings.Join(model.FormatVariables(), " $") + `"}`,
	})
	g.expectResponse("http://a.test/shop/health", "200 echo")
	g.expectResponse("http://a.test/shop/a?b", "200 echo", `User-Agent: "x"`, "Authorization: secret")
	var lines []string
	g.await("the line", func() bool {
		text, _ := os.ReadFile(file)
		// Keep only the complete lines in the new format.
		lines = slices.DeleteFunc(strings.Split(string(text), "\n"), func(l string) bool { return !strings.HasSuffix(l, "}") })
		return len(lines) > 0
	})
	if len(lines) != 1 || !json.Valid([]byte(lines[0])) {
		t.Errorf("logged: %q", lines)
	}
	// The log never shows the Authorization header, so "token" is "-".
	g.expectContains(lines[0], `{"uri": "/shop/a?b", "agent": "\"x\"", "token": "-", "odd": "'; }", "route": "default a echo 80 /shop"`)
}

// These keys only tune nginx. Each must appear in nginx.conf, and nginx must still serve requests.
func TestConfigMapDirectives(t *testing.T) {
	t.Parallel()
	g := startWithConfigMap(t, "")
	g.applyAuth(echoIngress("plain"))
	data, directives := entries{}, []string{}
	for _, row := range [][3]string{
		{"client-header-buffer-size", "2k", "client_header_buffer_size 2k"},
		{"client-header-timeout", "31", "client_header_timeout 31s"},
		{"client-body-buffer-size", "64k", "client_body_buffer_size 64k"},
		{"client-body-timeout", "32", "client_body_timeout 32s"},
		{"keep-alive", "0", "keepalive_timeout 0s"},
		{"keep-alive-requests", "33", "keepalive_requests 33"},
		{"http2-max-concurrent-streams", "34", "http2_max_concurrent_streams 34"},
		{"max-worker-connections", "1000", "worker_connections 1000"},
		{"ignore-invalid-headers", "false", "ignore_invalid_headers off"},
		{"server-tokens", "True", "server_tokens on"},
		{"allow-backend-server-header", "true", "proxy_pass_header Server"},
		{"ssl-ecdh-curve", "X25519:prime256v1", "ssl_ecdh_curve X25519:prime256v1"},
		{"ssl-session-cache-size", "2m", "shared:headgate_tls:2m"},
		{"ssl-session-timeout", "1d", "ssl_session_timeout 24h"},
		{"ssl-session-tickets", "true", "ssl_session_tickets on"},
		{"ssl-buffer-size", "4k", "ssl_buffer_size 4k"},
		{"proxy-buffering", "on", "proxy_buffering on"},
		{"proxy-request-buffering", "off", "proxy_buffering on;\n            proxy_request_buffering off"},
		{"proxy-buffers-number", "8", "proxy_buffers 8 32k"},
		{"proxy-busy-buffers-size", "96k", "proxy_busy_buffers_size 96k"},
		{"proxy-max-temp-file-size", "0", "proxy_max_temp_file_size 0"},
		{"proxy-http-version", "1.0", "proxy_http_version 1.0"},
		{"proxy-next-upstream", "error http_502", "proxy_next_upstream error http_502 non_idempotent"},
		{"retry-non-idempotent", "true", "non_idempotent"},
		{"upstream-keepalive-connections", "35", "keepalive 35"},
		{"upstream-keepalive-requests", "36", "keepalive_requests 36"},
		{"upstream-keepalive-time", "37m", "keepalive_time 37m"},
		{"upstream-keepalive-timeout", "38", "keepalive_timeout 38s"},
	} {
		key, value, directive := row[0], row[1], row[2]
		data[key] = value
		directives = append(directives, directive+";")
	}
	g.setConfigMap(data)
	g.expectContains(g.NginxConf(), directives...)
	// With ignore-invalid-headers: false, header names with dots pass, except for one that a backend could mistake for X-Real-IP.
	g.expectHeaderValues(g.expectResponse("https://plain.test/", "200 echo", "A.B: 1", "X.Real.IP: 1").Echo.Header,
		entries{"A.B": "1", "X.Real.IP": ""})
}

// An IngressClass can have its own ConfigMap. This one makes ModSecurity block attacks, instead of only detecting them.
func TestConfigMapOfAClassTurnsBlockingOn(t *testing.T) {
	t.Parallel()
	needDebianModule(t, "ModSecurity")
	data := entries{"enable-modsecurity": "true", "enable-owasp-modsecurity-crs": "true", "modsecurity-snippet": "SecRuleEngine On"}
	g := startWithFiles(t, map[string]string{"nginx.yaml": data.asConfigMap("nginx")},
		"ingressClasses: [{name: edge, addresses: [127.0.0.1], configMap: default/nginx}]")
	g.apply(join(g.service("echo"), ingress("crs", "crs.test", "/", "Prefix", "echo")))
	g.expectResponse("http://crs.test/?q=shoes", "200 echo")
	g.expectResponse("http://crs.test/?"+scriptArgument, "403") // a query with a script tag, which the Core Rule Set detects
}
