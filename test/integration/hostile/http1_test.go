package hostile

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/product"
)

func serveTestSite(t *testing.T, g *gateway) {
	t.Helper()
	g.Write("site.yaml", product.Class("edge")+
		ingress("one", "one.test", prefix("/", "one"), prefix("/admin", "admin"), exact("/exact", "exact"), prefix("/a/b", "deep"))+
		ingress("two", "two.test", prefix("/only", "two"))+
		ingress("wild", "*.wild.test", prefix("/", "wild"))+
		ingress("regex", "regex.test", implementationSpecific("/api/v[0-9]+(/|$)(.*)", "regex"),
			annotated("use-regex", "true", "rewrite-target", "/new/$2"))+
		ingress("query", "query.test", implementationSpecific("/q/(.*)", "regex"),
			annotated("use-regex", "true", "rewrite-target", "/find?what=$1"))+
		ingress("tls", "tls.test", prefix("/", "tls"), withTLS("cert", "tls.test"))+
		ingress("sentinel", "sentinel.test", prefix("/", "sentinel"))+
		g.service("one")+g.service("admin")+g.service("exact")+g.service("deep")+g.service("two")+g.service("wild")+
		g.service("regex")+g.service("tls")+g.service("sentinel")+tlsSecret(t, "cert", "tls.test"))
	g.Settle(g.t)
}

type rawRequestCase struct {
	name string
	raw  string
	// wants lists the acceptable outcomes, each as "RESPONSES → BACKEND REQUESTS". For example, "200 one → one /x" means that the client
	// got a 200 from the backend "one", which received a request for /x. "400 → " means that no backend received anything, and "closed"
	// that the connection ended without a response. "waits" means that the gateway sent nothing before the timeout.
	wants []string
	// The default is 1.
	responseCount int
	// incomplete marks a request for which the gateway should wait for more bytes, without forwarding anything.
	incomplete bool
	method     string // needed to parse the response; the default is GET
}

func rawGet(target string, headers ...string) string {
	return "GET " + target + " HTTP/1.1\r\n" + strings.Join(headers, "\r\n") + "\r\n\r\n"
}

// sentinelRequest is a harmless request with a known response. observeOutcome sends it after a hostile request on the same connection.
const sentinelRequest = "GET /sentinel HTTP/1.1\r\nHost: sentinel.test\r\nConnection: close\r\n\r\n"

// observeOutcome sends the case's request, and describes the result in the format of wants. If the connection stays open, it also
// sends sentinelRequest. That detects request smuggling: if the gateway misjudged where the first request ends, the sentinel gets the
// wrong response.
func (g *gateway) observeOutcome(t *testing.T, testCase rawRequestCase) string {
	t.Helper()
	for _, b := range g.backends {
		b.takeRequests()
	}
	conn, err := net.DialTimeout("tcp", g.HTTP, product.WaitTimeout)
	product.Must(t, err)
	defer func() { _ = conn.Close() }()
	timeout := 10 * time.Second
	if testCase.incomplete {
		timeout = 200 * time.Millisecond
	}
	_ = conn.SetDeadline(time.Now().Add(timeout))
	go func() { _, _ = io.WriteString(conn, testCase.raw) }()

	r := bufio.NewReader(conn)
	var got []string
	isOpen := true
	for range max(1, testCase.responseCount) {
		response, err := readResponse(r, testCase.method)
		isOpen = err == nil && !response.closesConnection
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			got = append(got, "waits")
		case err != nil && (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)):
			got = append(got, "closed")
		case err != nil && strings.Contains(err.Error(), "malformed"):
			got = append(got, "no answer of HTTP/1")
		case err != nil:
			got = append(got, err.Error())
		default:
			got = append(got, response.String())
			for name := range response.header {
				if strings.HasPrefix(name, "X-Headgate") {
					t.Errorf("the response leaks an internal header: %s", name)
				}
			}
		}
		if !isOpen {
			break
		}
	}
	if isOpen {
		if _, err := io.WriteString(conn, sentinelRequest); err != nil {
			got = append(got, "sentinel not sent: "+err.Error())
		}
		response, err := readResponse(r, "GET")
		if err != nil || response.String() != "200 sentinel" {
			got = append(got, fmt.Sprintf("sentinel got %s %v", response, err))
		}
		if rest, err := io.ReadAll(r); len(rest) > 0 || err != nil {
			got = append(got, fmt.Sprintf("and then %q %v", truncate(string(rest), 200), err))
		}
	}
	sentinelSent := isOpen
	return strings.Join(got, ", ") + " → " + strings.Join(g.backendRequests(sentinelSent), ", ")
}

// backendRequests returns the requests that the backends have received, each as "BACKEND TARGET". If sentinelSent is set, it omits the one
// sentinel request that observeOutcome has sent.
func (g *gateway) backendRequests(sentinelSent bool) []string {
	var list []string
	for _, name := range []string{"one", "admin", "exact", "deep", "two", "wild", "regex", "tls", "any", "sentinel"} {
		if g.backends[name] == nil {
			continue
		}
		for _, request := range g.backends[name].takeRequests() {
			if name == "sentinel" && sentinelSent && request.target() == "/sentinel" {
				sentinelSent = false // Omit it only once, so that a duplicate shows up in the outcome.
				continue
			}
			list = append(list, name+" "+shortenTarget(request.target()))
		}
	}
	return list
}

func shortenTarget(target string) string { return truncate(target, 60) }

// smugglingCases try to hide a request for /admin in the body of another request. No case allows the backend "admin" to receive it.
// CL is Content-Length, and TE is Transfer-Encoding.
func smugglingCases() []rawRequestCase {
	const head = "POST /x HTTP/1.1\r\nHost: one.test\r\n"
	const inner = "GET /admin HTTP/1.1\r\nHost: one.test\r\n\r\n" // the hidden request
	withBody := func(s string) string { return fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(s), s) }
	const chunkedInner = "0\r\n\r\n" + inner // the end of a chunked body, followed by the hidden request
	refused := []string{"400 → ", "501 → ", "closed → "}
	return []rawRequestCase{
		{name: "a request in the body", raw: head + withBody(inner), wants: []string{"200 one → one /x"}, method: "POST"},
		{
			name: "a request in the body of an unknown host", raw: "POST / HTTP/1.1\r\nHost: nobody.test\r\n" + withBody(inner),
			wants: []string{"404 → "}, method: "POST",
		},
		{
			name: "a request in the body of an unknown path", raw: "POST /else HTTP/1.1\r\nHost: two.test\r\n" + withBody(inner),
			wants: []string{"404 → "}, method: "POST",
		},
		{
			name: "a request in the body of a redirect", raw: "POST / HTTP/1.1\r\nHost: tls.test\r\n" + withBody(inner),
			wants: []string{"308 → "}, method: "POST",
		},
		{
			name: "a request in the chunked body of an unknown host",
			raw: "POST / HTTP/1.1\r\nHost: nobody.test\r\nTransfer-Encoding: chunked\r\n\r\n" +
				fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(inner), inner), wants: []string{"404 → "}, method: "POST",
		},
		{
			name: "a large body for an unknown host", raw: "POST / HTTP/1.1\r\nHost: nobody.test\r\n" + withBody(strings.Repeat(inner, 5000)),
			wants: []string{"404 → ", "closed → "}, method: "POST",
		},
		{name: "a body that is too large", raw: head + "Content-Length: 9999999999\r\n\r\n" + inner, wants: []string{"413 → "}, method: "POST"},
		{
			name: "a body that is too large for a number", raw: head + "Content-Length: 99999999999999999999\r\n\r\n" + inner,
			wants: refused, method: "POST",
		},
		{
			name:  "CL and TE",
			raw:   head + fmt.Sprintf("Content-Length: %d\r\nTransfer-Encoding: chunked\r\n\r\n%s", len(chunkedInner), chunkedInner),
			wants: refused, method: "POST",
		},
		{name: "TE and CL", raw: head + "Transfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n" + chunkedInner, wants: refused, method: "POST"},
		{name: "two equal CLs", raw: head + "Content-Length: 3\r\nContent-Length: 3\r\n\r\nabc", wants: refused, method: "POST"},
		{name: "two CLs", raw: head + "Content-Length: 0\r\nContent-Length: 44\r\n\r\n" + inner, wants: refused, method: "POST"},
		{name: "a list of CLs", raw: head + "Content-Length: 0, 44\r\n\r\n" + inner, wants: refused, method: "POST"},
		{name: "CL with a sign", raw: head + "Content-Length: +0\r\n\r\n" + inner, wants: refused, method: "POST"},
		{name: "CL below zero", raw: head + "Content-Length: -1\r\n\r\n" + inner, wants: refused, method: "POST"},
		{name: "CL in hex", raw: head + "Content-Length: 0x2c\r\n\r\n" + inner, wants: refused, method: "POST"},
		{name: "CL empty", raw: head + "Content-Length:\r\n\r\n" + inner, wants: refused, method: "POST"},
		{name: "TE chunked, identity", raw: head + "Transfer-Encoding: chunked, identity\r\n\r\n" + chunkedInner, wants: refused, method: "POST"},
		{name: "TE identity", raw: head + "Transfer-Encoding: identity\r\n\r\n" + inner, wants: refused, method: "POST"},
		{name: "TE xchunked", raw: head + "Transfer-Encoding: xchunked\r\n\r\n" + chunkedInner, wants: refused, method: "POST"},
		{name: "TE quoted", raw: head + "Transfer-Encoding: \"chunked\"\r\n\r\n" + chunkedInner, wants: refused, method: "POST"},
		{
			name: "TE twice", raw: head + "Transfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n\r\n" + chunkedInner,
			wants: refused, method: "POST",
		},
		{
			name: "TE twice, the other way", raw: head + "Transfer-Encoding: identity\r\nTransfer-Encoding: chunked\r\n\r\n" + chunkedInner,
			wants: refused, method: "POST",
		},
		{
			name: "TE with a space before the colon", raw: head + "Transfer-Encoding : chunked\r\nContent-Length: 5\r\n\r\n" + chunkedInner,
			wants: refused, method: "POST",
		},
		{
			name: "TE behind a tab", raw: head + "Transfer-Encoding:\tchunked\r\n\r\n0\r\n\r\n", wants: append(refused, "200 one → one /x"),
			method: "POST",
		},
		{name: "TE with a vertical tab", raw: head + "Transfer-Encoding: \x0bchunked\r\n\r\n" + chunkedInner, wants: refused, method: "POST"},
		{
			name: "TE folded", raw: head + "Transfer-Encoding:\r\n chunked\r\nContent-Length: 5\r\n\r\n" + chunkedInner,
			wants: refused, method: "POST",
		},
		{
			name: "TE behind a bare LF", raw: head + "X: y\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n" + chunkedInner,
			wants: refused, method: "POST",
		},
		{
			name: "TE behind a bare CR", raw: head + "X: y\rTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
			wants: append(refused, "200 one → one /x"), method: "POST",
		},
		{
			name: "TE in HTTP/1.0", raw: "POST /x HTTP/1.0\r\nHost: one.test\r\nTransfer-Encoding: chunked\r\n\r\n" + chunkedInner,
			wants: refused, method: "POST",
		},
		{
			name: "TE in another case", raw: head + "transfer-ENCODING: CHUNKED\r\n\r\n0\r\n\r\n", wants: append(refused, "200 one → one /x"),
			method: "POST",
		},
		{
			name: "TE with an underscore", raw: head + "Transfer_Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
			wants: []string{"200 one → one /x"}, method: "POST",
		},
		{
			name: "chunk with extensions", raw: head + "Transfer-Encoding: chunked\r\n\r\n3;a=\"\r\n\"\r\nabc\r\n0\r\n\r\n",
			wants: append(refused, "200 one → one /x"), method: "POST",
		},
		{
			name: "chunk of a huge size", raw: head + "Transfer-Encoding: chunked\r\n\r\nfffffffffffffffff\r\nabc\r\n0\r\n\r\n",
			wants: append(refused, "413 → "), method: "POST",
		},
		{name: "chunk below zero", raw: head + "Transfer-Encoding: chunked\r\n\r\n-1\r\n\r\n0\r\n\r\n", wants: refused, method: "POST"},
		{name: "chunk size in 0x", raw: head + "Transfer-Encoding: chunked\r\n\r\n0x3\r\nabc\r\n0\r\n\r\n", wants: refused, method: "POST"},
		{name: "chunk without its end", raw: head + "Transfer-Encoding: chunked\r\n\r\n3\r\nabcGET /admin", wants: refused, method: "POST"},
		{
			name: "chunks that never end", raw: head + "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n", incomplete: true,
			wants: []string{"waits → "}, method: "POST",
		},
		{
			name: "a trailer that sets the host", raw: head + "Transfer-Encoding: chunked\r\n\r\n0\r\nHost: two.test\r\n\r\n",
			wants: []string{"200 one → one /x", "400 → "}, method: "POST",
		},
		{name: "GET with a body", raw: "GET /x HTTP/1.1\r\nHost: one.test\r\n" + withBody(inner), wants: []string{"200 one → one /x"}},
		{
			name: "a body that is too short", raw: head + "Content-Length: 10\r\n\r\nabc", incomplete: true,
			wants: []string{"waits → "}, method: "POST",
		},
		{
			name: "two requests at once", raw: rawGet("/1", "Host: one.test") + rawGet("/2", "Host: one.test"), responseCount: 2,
			wants: []string{"200 one, 200 one → one /1, one /2"},
		},
		{name: "a hundred requests at once", raw: strings.Repeat(rawGet("/1", "Host: nobody.test"), 100), responseCount: 100,
			wants: []string{strings.Repeat("404, ", 99) + "404 → "}},
		{name: "an empty line in front", raw: "\r\n" + rawGet("/x", "Host: one.test"), wants: []string{"200 one → one /x", "400 → "}},
		{name: "expect", raw: head + "Expect: 100-continue\r\n" + withBody("abc"), wants: []string{"200 one → one /x"}, method: "POST"},
		{
			name: "expect of an unknown host", raw: "POST / HTTP/1.1\r\nHost: nobody.test\r\nExpect: 100-continue\r\n" + withBody(inner),
			wants: []string{"404 → "}, method: "POST",
		},
		{
			name: "expect something else", raw: head + "Expect: 200-maybe\r\n" + withBody("abc"), wants: []string{"200 one → one /x", "417 → "},
			method: "POST",
		},
	}
}

func hostCases() []rawRequestCase {
	closeHeader := "Connection: close"
	refused := []string{"400 → ", "closed → "}
	return []rawRequestCase{
		{name: "no Host", raw: rawGet("/", closeHeader), wants: refused},
		{name: "empty Host", raw: rawGet("/", "Host:", closeHeader), wants: append(refused, "404 → ")},
		{name: "no Host in HTTP/1.0", raw: "GET / HTTP/1.0\r\n\r\n", wants: []string{"404 → "}},
		{name: "Host twice, equal", raw: rawGet("/", "Host: one.test", "Host: one.test", closeHeader), wants: append(refused, "200 one → one /")},
		{
			name: "Host twice", raw: rawGet("/only", "Host: two.test", "Host: one.test", closeHeader), wants: append(refused, "200 two → two /only"),
		},
		{name: "Host in other letters", raw: rawGet("/only", "hOsT: TWO.test", closeHeader), wants: []string{"200 two → two /only"}},
		{name: "Host with a dot at the end", raw: rawGet("/only", "Host: two.test.", closeHeader), wants: []string{"200 two → two /only"}},
		{name: "Host with two dots at the end", raw: rawGet("/only", "Host: two.test..", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host with a port", raw: rawGet("/only", "Host: two.test:80", closeHeader), wants: []string{"200 two → two /only"}},
		{name: "Host with two ports", raw: rawGet("/only", "Host: two.test:80:90", closeHeader), wants: append(refused, "200 two → two /only")},
		{
			name: "Host with a port of letters", raw: rawGet("/only", "Host: two.test:x@one.test", closeHeader),
			wants: append(refused, "200 two → two /only"),
		},
		{name: "Host with a user", raw: rawGet("/only", "Host: one.test@two.test", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host with a path", raw: rawGet("/only", "Host: two.test/admin", closeHeader), wants: refused},
		{name: "Host with a backslash", raw: rawGet("/only", `Host: two.test\admin`, closeHeader), wants: append(refused, "404 → ")},
		{name: "Host with a space", raw: rawGet("/only", "Host: two.test one.test", closeHeader), wants: refused},
		{name: "Host with a tab", raw: rawGet("/only", "Host: two.test\tone.test", closeHeader), wants: refused},
		{name: "Host with a NUL", raw: rawGet("/only", "Host: two.test\x00.one.test", closeHeader), wants: refused},
		{name: "Host with a comma", raw: rawGet("/only", "Host: two.test,one.test", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host is a wildcard", raw: rawGet("/", "Host: *.wild.test", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host below a wildcard with an empty label", raw: rawGet("/", "Host: .wild.test", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host below a wildcard, two labels", raw: rawGet("/", "Host: a.b.wild.test", closeHeader), wants: []string{"404 → "}},
		{name: "Host is the wildcard's own key", raw: rawGet("/", "Host: host/*.wild.test", closeHeader), wants: refused},
		{name: "Host is a pattern of Lua", raw: rawGet("/", "Host: %a+.test", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host is an nginx variable", raw: rawGet("/", "Host: $http_x", "X: one.test", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host is an address", raw: rawGet("/", "Host: 127.0.0.1", closeHeader), wants: []string{"404 → "}},
		{name: "Host is an IPv6 address", raw: rawGet("/", "Host: [::1]:80", closeHeader), wants: []string{"404 → "}},
		{name: "Host is half an IPv6 address", raw: rawGet("/", "Host: [::1", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host is bytes", raw: rawGet("/", "Host: \xff\xfe\x80.test", closeHeader), wants: append(refused, "404 → ")},
		{name: "Host is long", raw: rawGet("/", "Host: "+strings.Repeat("a", 4000)+".test", closeHeader), wants: []string{"404 → "}},
		{name: "Host is many labels", raw: rawGet("/", "Host: "+strings.Repeat("a.", 2000)+"test", closeHeader), wants: []string{"404 → "}},
		{name: "Host folded", raw: "GET /only HTTP/1.1\r\nHost:\r\n two.test\r\nConnection: close\r\n\r\n", wants: refused},
		{name: "Host with a space before the colon", raw: rawGet("/only", "Host : two.test", closeHeader), wants: refused},
		{name: "Host with a space in front", raw: "GET /only HTTP/1.1\r\n Host: two.test\r\nConnection: close\r\n\r\n", wants: refused},
		{
			name: "X-Forwarded-Host of a stranger", raw: rawGet("/only", "Host: two.test", "X-Forwarded-Host: one.test", closeHeader),
			wants: []string{"200 two → two /only"},
		},
		{
			name: "X-Original-URL of a stranger",
			raw:  rawGet("/", "Host: one.test", "X-Original-URL: /admin", "X-Rewrite-URL: /admin", closeHeader), wants: []string{"200 one → one /"},
		},
		{name: "absolute form", raw: rawGet("http://two.test/only", "Host: two.test", closeHeader), wants: []string{"200 two → two /only"}},
		{
			name: "absolute form against Host", raw: rawGet("http://two.test/only", "Host: one.test", closeHeader),
			wants: append(refused, "200 two → two /only"),
		},
		{name: "absolute form without Host", raw: rawGet("http://two.test/only", closeHeader), wants: append(refused, "200 two → two /only")},
		{
			name: "absolute form with another port", raw: rawGet("http://two.test:99/only", "Host: two.test", closeHeader),
			wants: []string{"200 two → two /only"},
		},
		{
			name: "absolute form with a user", raw: rawGet("http://one.test@two.test/only", "Host: two.test", closeHeader),
			wants: append(refused, "404 → "),
		},
		{name: "absolute form of https", raw: rawGet("https://tls.test/x", "Host: tls.test", closeHeader), wants: []string{"308 → "}},
		{name: "absolute form of a file", raw: rawGet("file:///etc/passwd", "Host: one.test", closeHeader), wants: refused},
		{name: "absolute form without a path", raw: rawGet("http://one.test", "Host: one.test", closeHeader), wants: []string{"200 one → one /"}},
		{
			name: "absolute form with a query alone", raw: rawGet("http://one.test?a=/admin", "Host: one.test", closeHeader),
			wants: []string{"200 one → one /?a=/admin"},
		},
		{name: "authority form", raw: rawGet("one.test:80", "Host: one.test", closeHeader), wants: refused},
		{name: "asterisk form", raw: "OPTIONS * HTTP/1.1\r\nHost: one.test\r\nConnection: close\r\n\r\n", wants: refused, method: "OPTIONS"},
		{name: "CONNECT", raw: "CONNECT one.test:80 HTTP/1.1\r\nHost: one.test\r\n\r\n", wants: append(refused, "405 → "), method: "CONNECT"},
		{
			name: "CONNECT of a path", raw: "CONNECT /admin HTTP/1.1\r\nHost: one.test\r\n\r\n", wants: append(refused, "405 → "), method: "CONNECT",
		},
		{name: "TRACE", raw: "TRACE / HTTP/1.1\r\nHost: one.test\r\nCookie: secret\r\n\r\n", wants: append(refused, "405 → "), method: "TRACE"},
		{name: "a method in lower case", raw: "get / HTTP/1.1\r\nHost: one.test\r\n\r\n", wants: refused},
		{
			name: "a method of its own", raw: "PROPFIND-X / HTTP/1.1\r\nHost: one.test\r\nConnection: close\r\n\r\n",
			wants: append(refused, "200 one → one /"),
		},
		{name: "no method", raw: " / HTTP/1.1\r\nHost: one.test\r\n\r\n", wants: refused},
		{name: "HTTP/0.9", raw: "GET /\r\n", wants: []string{"no answer of HTTP/1 → ", "400 → ", "closed → "}},
		{name: "HTTP/2.0 in text", raw: "GET / HTTP/2.0\r\nHost: one.test\r\n\r\n", wants: append(refused, "505 → ")},
		{
			name: "HTTP/1.2", raw: "GET / HTTP/1.2\r\nHost: one.test\r\nConnection: close\r\n\r\n",
			wants: append(refused, "200 one → one /", "505 → "),
		},
		{name: "no version number", raw: "GET / HTTP/\r\nHost: one.test\r\n\r\n", wants: refused},
		{name: "HTTP/2 preface", raw: "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", wants: refused},
		{name: "a TLS handshake", raw: "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", wants: refused},
		{name: "bytes", raw: "\x00\xff\x80\x01\r\n\r\n", wants: refused},
	}
}

// targetCases check that the gateway routes by the normalized path, but forwards the original target unless the route rewrites it.
func targetCases() []rawRequestCase {
	newCase := func(name, target string, wants ...string) rawRequestCase {
		return rawRequestCase{name: name, raw: rawGet(target, "Host: one.test", "Connection: close"), wants: wants}
	}
	refused := []string{"400 → ", "closed → "}
	return []rawRequestCase{
		newCase("two slashes", "//admin", "200 admin → admin //admin"),
		newCase("slashes inside", "/a//b", "200 deep → deep /a//b"),
		newCase("dots", "/x/../admin", "200 admin → admin /x/../admin"),
		newCase("encoded dots", "/x/%2e%2e/admin", "200 admin → admin /x/%2e%2e/admin"),
		newCase("half-encoded dots", "/x/.%2E/admin", "200 admin → admin /x/.%2E/admin"),
		newCase("dots encoded twice", "/x/%252e%252e/admin", "200 one → one /x/%252e%252e/admin"),
		newCase("dots above the root", "/../../admin", refused...),
		newCase("encoded dots above the root", "/%2e%2e/admin", refused...),
		newCase("dots at the end", "/admin/..", "200 one → one /admin/.."),
		newCase("dot elements", "/./admin/.", "200 admin → admin /./admin/."),
		newCase("encoded slash", "/a%2fb", "200 deep → deep /a%2fb"),
		newCase("encoded slash in front", "/%2fadmin", "200 admin → admin /%2fadmin"),
		newCase("encoded letters", "/%61dmin", "200 admin → admin /%61dmin"),
		newCase("other letters", "/ADMIN", "200 one → one /ADMIN"),
		newCase("a suffix of an element", "/adminx", "200 one → one /adminx"),
		newCase("semicolon", "/admin;x=y", "200 one → one /admin;x=y"),
		newCase("semicolon and dots", "/x/..;/admin", "200 one → one /x/..;/admin"),
		newCase("backslash", `/x\..\admin`, `200 one → one /x\..\admin`),
		newCase("encoded backslash", "/x%5c..%5cadmin", "200 one → one /x%5c..%5cadmin"),
		newCase("encoded question mark", "/admin%3fx", "200 one → one /admin%3fx"),
		newCase("encoded hash", "/admin%23x", "200 one → one /admin%23x"),
		newCase("hash", "/admin#x", "200 admin → admin /admin", "200 admin → admin /admin#x", "400 → "),
		newCase("exact with a slash", "/exact/", "200 one → one /exact/"),
		newCase("exact with two slashes", "//exact", "200 exact → exact //exact"),
		newCase("exact with a query", "/exact?/admin", "200 exact → exact /exact?/admin"),
		newCase("encoded NUL", "/admin%00", refused...),
		newCase("NUL", "/admin\x00", refused...),
		newCase("a bad escape", "/admin%zz", refused...),
		newCase("half an escape", "/admin%2", refused...),
		newCase("an encoded line end", "/x%0d%0aHost:%20two.test%0d%0a", "200 one → one /x%0d%0aHost:%20two.test%0d%0a"),
		newCase("a space", "/x /admin", refused...),
		newCase("a tab", "/x\t/admin", refused...),
		newCase("control bytes", "/x\x01\x7f", refused...),
		newCase("bytes above ASCII", "/\xff\xfe/\xc0\xae\xc0\xae/admin", "200 one → one /\xff\xfe/\xc0\xae\xc0\xae/admin"),
		newCase("overlong dots", "/x/%c0%ae%c0%ae/admin", "200 one → one /x/%c0%ae%c0%ae/admin"),
		newCase("an nginx variable", "/$host/${uri}", "200 one → one /$host/${uri}"),
		newCase("code of Lua", "/%5D%5D..os.execute()", "200 one → one /%5D%5D..os.execute()"),
		newCase("a named location", "/@headgate_profile_000000000000", "200 one → one /@headgate_profile_000000000000"),
		newCase("a long path", "/"+strings.Repeat("a", 7000), "200 one → one "+shortenTarget("/"+strings.Repeat("a", 7000))),
		newCase("a longer path", "/"+strings.Repeat("a", 18_000), "414 → ", "closed → "),
		newCase("many elements", strings.Repeat("/a", 3500), "200 one → one "+shortenTarget(strings.Repeat("/a", 3500))),
		newCase("many dots", "/"+strings.Repeat("a/../", 1500)+"admin",
			"200 admin → admin "+shortenTarget("/"+strings.Repeat("a/../", 1500)+"admin")),
		// The Ingress for regex.test rewrites /api/v1/REST to /new/REST. As in nginx's rewrite directive, "." in a regular expression does not
		// match a newline. So in the first case, REST ends before %0a.
		{
			name: "a regex and a line end", raw: rawGet("/api/v1/a%0d%0ab", "Host: regex.test", "Connection: close"),
			wants: []string{"200 regex → regex /new/a%0D"},
		},
		{
			name: "a regex and a carriage return", raw: rawGet("/api/v1/a%0db%00", "Host: regex.test", "Connection: close"),
			wants: []string{"400 → "},
		},
		{
			name: "a regex and dots", raw: rawGet("/api/v1/../../admin", "Host: regex.test", "Connection: close"),
			wants: []string{"404 → ", "400 → "},
		},
		{
			name: "a regex and encoded dots", raw: rawGet("/api/v1/x/%252e%252e/y", "Host: regex.test", "Connection: close"),
			wants: []string{"200 regex → regex /new/x/%252e%252e/y"},
		},
		{
			name: "a regex and a question mark", raw: rawGet("/api/v1/a%3fb=c?d=e", "Host: regex.test", "Connection: close"),
			wants: []string{"200 regex → regex /new/a%3Fb=c?d=e"},
		},
		{
			name: "a regex and bytes", raw: rawGet("/api/v1/%ff%fe", "Host: regex.test", "Connection: close"),
			wants: []string{"200 regex → regex /new/%FF%FE"},
		},
		// The Ingress for query.test rewrites /q/REST to /find?what=REST. REST must be escaped, so that it cannot add query parameters.
		{
			name: "a capture in a query", raw: rawGet("/q/a%26b%3dc%20d%0dX:y", "Host: query.test", "Connection: close"),
			wants: []string{"200 regex → regex /find?what=a%26b%3Dc%20d%0DX%3Ay"},
		},
		{name: "a capture of a slash in a query", raw: rawGet("/q/%2523?x=y#z", "Host: query.test", "Connection: close"),
			wants: []string{"200 regex → regex /find?what=%2523&x=y", "200 regex → regex /find?what=%2523&x=y#z", "400 → "}},
	}
}

func headerCases() []rawRequestCase {
	newCase := func(name string, wants []string, headers ...string) rawRequestCase {
		return rawRequestCase{name: name, raw: rawGet("/", append([]string{"Host: one.test", "Connection: close"}, headers...)...), wants: wants}
	}
	served := []string{"200 one → one /"}
	refused := []string{"400 → ", "closed → "}
	tooLarge := []string{"400 → ", "431 → ", "494 → ", "closed → "} // 494 is nginx's own status for a header that is too large.
	return []rawRequestCase{
		newCase("a header of 7 KiB", served, "X: "+strings.Repeat("x", 7<<10)),
		newCase("a header of 64 KiB", tooLarge, "X: "+strings.Repeat("x", 64<<10)),
		newCase("a header name of 64 KiB", tooLarge, strings.Repeat("x", 64<<10)+": x"),
		newCase("a thousand headers", append(tooLarge, served...), slices.Repeat([]string{"X: y"}, 1000)...),
		newCase("ten thousand headers", tooLarge, slices.Repeat([]string{"X: y"}, 10000)...),
		newCase("a NUL in a value", refused, "X: a\x00b"),
		newCase("a NUL in a name", refused, "X\x00: a"),
		newCase("no name", append(refused, served...), ": a"),
		newCase("no colon", append(refused, served...), "Xyz"),
		newCase("bytes in a value", served, "X: \xff\xfe"),
		newCase("a connection that lists the host", served, "Connection: close, Host, X-Forwarded-For"),
		newCase("a bad Connection", served, "Connection: \xff"),
		newCase("Proxy", served, "Proxy: http://evil.test"),
		newCase("a range", served, "Range: bytes="+strings.Repeat("0-,", 1000)),
		newCase("many X-Forwarded-For", served, "X-Forwarded-For: "+strings.Repeat("1.2.3.4, ", 500), "X-Forwarded-For: not an address"),
		newCase("a long X-Request-ID", served, "X-Request-ID: "+strings.Repeat("x", 4000)),
		// The next two cases imitate headgate's internal headers, which must have no effect when a client sends them.
		newCase("a policy of ours", served, "X-Headgate-Policy: 1,1,1,1", "Headgate-Upstream: default/admin/80"),
		newCase("an explanation", served, "X-Headgate-Explain: 1", "X-Headgate-Sent: 1"),
		{name: "a PROXY header", raw: "PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n" + rawGet("/", "Host: one.test"), wants: refused},
		{
			name: "a PROXY header in bytes", // version 2 of the PROXY protocol: its signature, and 12 bytes of addresses and ports
			raw:  "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c" + strings.Repeat("\x7f", 12) + rawGet("/", "Host: one.test"), wants: refused,
		},
		newCase("Accept-Encoding and TE", served, "TE: trailers, deflate", "Trailer: Host"),
	}
}

func upgradeCases() []rawRequestCase {
	newCase := func(name, protocol, connection string, wants []string, more ...string) rawRequestCase {
		lines := append([]string{"Host: one.test", "Connection: " + connection, "Upgrade: " + protocol}, more...)
		return rawRequestCase{name: name, raw: rawGet("/ws", lines...), wants: wants}
	}
	servedWithoutUpgrade := []string{"200 one → one /ws"}
	return []rawRequestCase{
		// An h2c upgrade must be ignored. It would open an HTTP/2 tunnel to the backend, in which requests bypass the gateway's routing.
		newCase("h2c", "h2c", "Upgrade, HTTP2-Settings", servedWithoutUpgrade, "HTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA"),
		newCase("TLS", "TLS/1.2", "Upgrade", servedWithoutUpgrade),
		newCase("TLS in a list", "websocket, tls/1.3, HTTP/1.1", "Upgrade", servedWithoutUpgrade),
		newCase("HTTP itself", "HTTP/2.0", "Upgrade", servedWithoutUpgrade),
		newCase("h2c in other letters", "H2C", "Upgrade", servedWithoutUpgrade),
		newCase("h2c in a list", "websocket, h2c", "Upgrade", servedWithoutUpgrade),
		newCase("h2c and another line", "h2c", "Upgrade", servedWithoutUpgrade, "Upgrade: websocket"),
		newCase("h2c behind a space", "foo,  h2c ", "Upgrade", servedWithoutUpgrade),
	}
}

func TestHTTP1(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	serveTestSite(t, g)
	defer g.assertStillHealthy(t, "one.test", "200 one")
	for group, testCases := range map[string][]rawRequestCase{
		"smuggling": smugglingCases(), "hosts": hostCases(), "targets": targetCases(), "headers": headerCases(), "upgrades": upgradeCases(),
	} {
		for _, testCase := range testCases {
			t.Run(group+"/"+testCase.name, func(t *testing.T) { g.checkOutcome(t, testCase) })
		}
	}
}

func (g *gateway) assertStillHealthy(t *testing.T, host, want string) {
	t.Helper()
	g.expectGet(host, "/", want)
	s := g.Status(g.t)
	if s.Proxy.Restarts != 0 || s.Error != "" || s.Failures != 0 {
		t.Errorf("the status after the hostile requests reports a restart or an error: %+v", s)
	}
	for _, w := range s.Proxy.Workers {
		if len(w.Errors) > 0 {
			t.Errorf("worker %d complains: %q", w.PID, w.Errors)
		}
	}
}

func (g *gateway) checkOutcome(t *testing.T, testCase rawRequestCase) {
	t.Helper()
	got := g.observeOutcome(t, testCase)
	if slices.Contains(testCase.wants, got) {
		return
	}
	t.Errorf("%q\ngot  %s\nwant one of %q", truncate(testCase.raw, 400), truncate(got, 1000), testCase.wants)
}
