package hostile

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"headgate/test/kit/product"
)

// headerField is a header's name and value. The test client sends fields exactly as written, including order, case and duplicates.
type headerField [2]string

type http2Case struct {
	name   string
	fields []headerField
	body   string
	// trailer is sent after the body, in a separate HEADERS frame.
	trailer []headerField
	// wants lists the acceptable outcomes, each as "RESPONSE → BACKEND REQUESTS". For example, "200 one → one /x" means that the backend
	// "one" received /x and responded with 200. Instead of a response, the client may see "reset" (RST_STREAM), "closed" (the connection
	// ended), "handshake" (TLS failed) or "waits" (nothing came before the timeout).
	wants []string
	sni   string // the default is one.test
}

func requestFields(method, authority, target string, extra ...headerField) []headerField {
	return append([]headerField{{":method", method}, {":scheme", "https"}, {":authority", authority}, {":path", target}}, extra...)
}

// http2Cases returns the requests for the site that serveTestSite configures. There, one.test/ leads to the backend "one", one.test/admin
// to "admin", two.test/only to "two", and tls.test/ to "tls". No route matches nobody.test.
func http2Cases() []http2Case {
	const reset = "reset → "
	refused := []string{"400 → ", reset, "closed → "}
	// A backend would see this text as a second request if the proxy translated the first one to HTTP/1.1 carelessly.
	smuggled := "GET /admin HTTP/1.1\r\nHost: one.test\r\n\r\n"
	largeValue := strings.Repeat("x", 64<<10)
	large := headerField{"x", largeValue}
	return []http2Case{
		{name: "plain", fields: requestFields("GET", "one.test", "/x"), wants: []string{"200 one → one /x"}},
		{name: "no path", fields: []headerField{{":method", "GET"}, {":scheme", "https"}, {":authority", "one.test"}}, wants: refused},
		{name: "no method", fields: []headerField{{":path", "/"}, {":scheme", "https"}, {":authority", "one.test"}}, wants: refused},
		{name: "no scheme", fields: []headerField{{":method", "GET"}, {":path", "/"}, {":authority", "one.test"}}, wants: refused},
		{name: "no authority", fields: []headerField{{":method", "GET"}, {":scheme", "https"}, {":path", "/"}}, wants: refused},
		{
			name:   "host in place of authority",
			fields: []headerField{{":method", "GET"}, {":scheme", "https"}, {":path", "/only"}, {"host", "two.test"}},
			wants:  []string{"200 two → two /only"},
		},
		{name: "nothing at all", fields: nil, wants: refused},
		{name: "authority twice", fields: requestFields("GET", "two.test", "/only", headerField{":authority", "one.test"}), wants: refused},
		{name: "path twice", fields: requestFields("GET", "one.test", "/", headerField{":path", "/admin"}), wants: refused},
		{name: "method twice", fields: requestFields("GET", "one.test", "/", headerField{":method", "POST"}), wants: refused},
		{name: "scheme twice", fields: requestFields("GET", "one.test", "/", headerField{":scheme", "http"}), wants: refused},
		{name: "an unknown pseudo-header", fields: requestFields("GET", "one.test", "/", headerField{":protocol", "websocket"}), wants: refused},
		{
			name:   "a pseudo-header behind a header",
			fields: []headerField{{":method", "GET"}, {":scheme", "https"}, {":authority", "one.test"}, {"x", "y"}, {":path", "/"}},
			wants:  append(refused, "200 one → one /"),
		},
		{name: "status in a request", fields: requestFields("GET", "one.test", "/", headerField{":status", "200"}), wants: refused},
		{
			name: "authority against host", fields: requestFields("GET", "two.test", "/only", headerField{"host", "one.test"}),
			wants: append(refused, "200 two → two /only"),
		},
		{
			name:   "host twice",
			fields: requestFields("GET", "two.test", "/only", headerField{"host", "two.test"}, headerField{"host", "one.test"}),
			wants:  append(refused, "200 two → two /only"),
		},
		{name: "authority with a path", fields: requestFields("GET", "two.test/admin", "/only"), wants: refused},
		{name: "authority with a user", fields: requestFields("GET", "one.test@two.test", "/only"), wants: append(refused, "404 → ")},
		{name: "authority with a line end", fields: requestFields("GET", "two.test\r\nX: y", "/only"), wants: refused},
		{name: "authority with a NUL", fields: requestFields("GET", "two.test\x00", "/only"), wants: refused},
		{name: "authority in capitals", fields: requestFields("GET", "TWO.test.:443", "/only"), wants: []string{"200 two → two /only"}},
		{name: "authority is empty", fields: requestFields("GET", "", "/only"), wants: refused},
		{name: "path is empty", fields: requestFields("GET", "one.test", ""), wants: refused},
		{name: "path is an asterisk", fields: requestFields("OPTIONS", "one.test", "*"), wants: refused},
		{name: "path is absolute", fields: requestFields("GET", "one.test", "https://two.test/only"), wants: refused},
		{name: "path without a slash", fields: requestFields("GET", "one.test", "admin"), wants: refused},
		{name: "path with a space", fields: requestFields("GET", "one.test", "/x HTTP/1.1\r\nHost: two.test"), wants: refused},
		{name: "path with a line end", fields: requestFields("GET", "one.test", "/x\r\n\r\n"+smuggled), wants: refused},
		{name: "path with a bare LF", fields: requestFields("GET", "one.test", "/x\nHost: two.test"), wants: refused},
		{name: "path with a NUL", fields: requestFields("GET", "one.test", "/admin\x00"), wants: refused},
		{
			name: "path with dots", fields: requestFields("GET", "one.test", "/x/%2e%2e/admin"),
			wants: []string{"200 admin → admin /x/%2e%2e/admin"},
		},
		{name: "path with two slashes", fields: requestFields("GET", "one.test", "//admin"), wants: []string{"200 admin → admin //admin"}},
		{
			name: "path with a fragment", fields: requestFields("GET", "one.test", "/x#/admin"),
			wants: append(refused, "200 one → one /x", "200 one → one /x#/admin"),
		},
		{name: "method with a line end", fields: requestFields("GET / HTTP/1.1\r\nHost: one.test\r\n\r\nGET", "one.test", "/"), wants: refused},
		{name: "method with a space", fields: requestFields("GET /admin", "one.test", "/"), wants: refused},
		{name: "method in lower case", fields: requestFields("get", "one.test", "/"), wants: refused},
		{name: "method is empty", fields: requestFields("", "one.test", "/"), wants: refused},
		{name: "CONNECT", fields: []headerField{{":method", "CONNECT"}, {":authority", "one.test:443"}}, wants: append(refused, "405 → ")},
		{name: "CONNECT with a path", fields: requestFields("CONNECT", "one.test", "/admin"), wants: append(refused, "405 → ")},
		{
			name: "extended CONNECT", fields: requestFields("CONNECT", "one.test", "/ws", headerField{":protocol", "websocket"}),
			wants: append(refused, "405 → "),
		},
		{name: "TRACE", fields: requestFields("TRACE", "one.test", "/"), wants: append(refused, "405 → ")},
		{
			name: "scheme http", fields: []headerField{{":method", "GET"}, {":scheme", "http"}, {":authority", "tls.test"}, {":path", "/x"}},
			wants: append(refused, "200 tls → tls /x"),
		},
		{
			name:   "scheme with a line end",
			fields: []headerField{{":method", "GET"}, {":scheme", "https://one.test/admin\r\nX: y"}, {":authority", "one.test"}, {":path", "/x"}},
			wants:  refused,
		},
		{
			name:   "scheme is a URL",
			fields: []headerField{{":method", "GET"}, {":scheme", "http://one.test/admin?"}, {":authority", "one.test"}, {":path", "/x"}},
			wants:  append(refused, "200 one → one /x"),
		},
		{
			name: "a name in capitals", fields: requestFields("GET", "one.test", "/", headerField{"X-Big", "y"}),
			wants: append(refused, "200 one → one /"),
		},
		{
			name: "a name with a colon", fields: requestFields("GET", "one.test", "/", headerField{"transfer-encoding: chunked\r\nx", "y"}),
			wants: append(refused, "200 one → one /"),
		},
		{
			name: "a name with a space", fields: requestFields("GET", "one.test", "/", headerField{"x y", "z"}),
			wants: append(refused, "200 one → one /"),
		},
		{
			name: "a name that is empty", fields: requestFields("GET", "one.test", "/", headerField{"", "z"}),
			wants: append(refused, "200 one → one /"),
		},
		{
			name: "a value with a line end", fields: requestFields("GET", "one.test", "/", headerField{"x", "y\r\nTransfer-Encoding: chunked"}),
			wants: refused,
		},
		{name: "a value with a bare CR", fields: requestFields("GET", "one.test", "/", headerField{"x", "y\rz"}), wants: refused},
		{name: "a value with a NUL", fields: requestFields("GET", "one.test", "/", headerField{"x", "y\x00z"}), wants: refused},
		{
			name: "transfer-encoding", fields: requestFields("POST", "one.test", "/", headerField{"transfer-encoding", "chunked"}),
			body: "0\r\n\r\n" + smuggled, wants: append(refused, "200 one → one /"),
		},
		{
			name:   "transfer-encoding and content-length",
			fields: requestFields("POST", "one.test", "/", headerField{"content-length", "5"}, headerField{"transfer-encoding", "chunked"}),
			body:   "0\r\n\r\n", wants: append(refused, "200 one → one /"),
		},
		{
			name: "content-length too short", fields: requestFields("POST", "one.test", "/", headerField{"content-length", "0"}),
			body: smuggled, wants: refused,
		},
		{
			name: "content-length too long", fields: requestFields("POST", "one.test", "/", headerField{"content-length", "5000"}),
			body: smuggled, wants: refused,
		},
		{
			name:   "content-length twice",
			fields: requestFields("POST", "one.test", "/", headerField{"content-length", "3"}, headerField{"content-length", "43"}),
			body:   "abc", wants: refused,
		},
		{
			name: "content-length without a body", fields: requestFields("GET", "one.test", "/", headerField{"content-length", "43"}),
			wants: refused,
		},
		{name: "a body of unknown length", fields: requestFields("POST", "one.test", "/x"), body: smuggled, wants: []string{"200 one → one /x"}},
		{name: "a body for nobody", fields: requestFields("POST", "nobody.test", "/x"), body: smuggled, wants: []string{"404 → "}},
		{
			name: "a trailer", fields: requestFields("POST", "one.test", "/x"), body: "abc", trailer: []headerField{{"x", "y"}},
			wants: append(refused, "200 one → one /x"),
		},
		{
			name: "a trailer with a pseudo-header", fields: requestFields("POST", "one.test", "/x"), body: "abc",
			trailer: []headerField{{":path", "/admin"}}, wants: append(refused, "200 one → one /x"),
		},
		{
			name: "connection", fields: requestFields("GET", "one.test", "/", headerField{"connection", "close"}),
			wants: append(refused, "200 one → one /"),
		},
		{
			name:   "upgrade h2c",
			fields: requestFields("GET", "one.test", "/", headerField{"connection", "upgrade"}, headerField{"upgrade", "h2c"}),
			wants:  append(refused, "200 one → one /"),
		},
		{
			name:   "upgrade websocket",
			fields: requestFields("GET", "one.test", "/ws", headerField{"connection", "upgrade"}, headerField{"upgrade", "websocket"}),
			wants:  append(refused, "200 one → one /ws", "502 → one /ws"),
		},
		{
			name: "upgrade websocket and a body", fields: requestFields("POST", "one.test", "/ws", headerField{"upgrade", "websocket"}),
			body: "hello\n" + smuggled, wants: append(refused, "200 one → one /ws", "502 → one /ws"),
		},
		{
			name: "te", fields: requestFields("GET", "one.test", "/", headerField{"te", "gzip, chunked"}), wants: append(refused, "200 one → one /"),
		},
		{
			name: "expect", fields: requestFields("POST", "one.test", "/", headerField{"expect", "100-continue"}), body: "abc",
			wants: append(refused, "200 one → one /"),
		},
		{name: "many cookies", fields: requestFields("GET", "one.test", "/", cookies(100)...), wants: []string{"200 one → one /"}},
		// 494 is nginx's own status for a request header that is too large.
		{name: "a header of 64 KiB", fields: requestFields("GET", "one.test", "/", large), wants: append(refused, "431 → ", "494 → ")},
		{name: "a path of 64 KiB", fields: requestFields("GET", "one.test", "/"+largeValue), wants: append(refused, "414 → ", "431 → ")},
		{
			name: "SNI of another host", fields: requestFields("GET", "two.test", "/only"), sni: "tls.test",
			wants: []string{"200 two → two /only", "421 → "},
		},
		{
			name: "SNI of nobody", fields: requestFields("GET", "two.test", "/only"), sni: "nobody.test",
			wants: []string{"200 two → two /only", "421 → "},
		},
		{
			name: "SNI is a wildcard", fields: requestFields("GET", "two.test", "/only"), sni: "*.wild.test",
			wants: []string{"200 two → two /only", "421 → ", "handshake → "},
		},
		{
			name: "SNI is long", fields: requestFields("GET", "two.test", "/only"), sni: strings.Repeat("a.", 1500) + "test",
			wants: []string{"200 two → two /only", "handshake → "},
		},
		{
			name: "SNI is bytes", fields: requestFields("GET", "two.test", "/only"), sni: "a\xff;{}$x",
			wants: []string{"200 two → two /only", "handshake → "},
		},
	}
}

func cookies(n int) []headerField {
	var list []headerField
	for i := range n {
		list = append(list, headerField{"cookie", fmt.Sprintf("c%d=%d", i, i)})
	}
	return list
}

func TestHTTP2(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	serveTestSite(t, g)
	defer g.assertStillHealthy(t, "one.test", "200 one")
	for _, testCase := range http2Cases() {
		t.Run(testCase.name, func(t *testing.T) {
			got := g.observeHTTP2Outcome(t, testCase)
			if slices.Contains(testCase.wants, got) {
				return
			}
			t.Errorf("%q\ngot  %s\nwant one of %q", truncate(fmt.Sprint(testCase.fields), 300), truncate(got, 1000), testCase.wants)
		})
	}
	t.Run("floods", func(t *testing.T) { testFrameFloods(t, g) })
}

// rawHTTP2Client writes HTTP/2 frames without validating them, so it can violate the protocol.
type rawHTTP2Client struct {
	conn   net.Conn
	framer *http2.Framer
	block  bytes.Buffer // the HPACK-encoded header fields that have not been sent yet
	hpack  *hpack.Encoder
}

func (g *gateway) dialHTTP2(sni string) (*rawHTTP2Client, error) {
	tcpConn, err := net.DialTimeout("tcp", g.HTTPS, product.WaitTimeout)
	if err != nil {
		return nil, err
	}
	_ = tcpConn.SetDeadline(time.Now().Add(10 * time.Second))
	conn := tls.Client(tcpConn, &tls.Config{InsecureSkipVerify: true, ServerName: sni, NextProtos: []string{"h2"}})
	if err := conn.Handshake(); err != nil {
		_ = tcpConn.Close()
		return nil, err
	}
	c := &rawHTTP2Client{conn: conn, framer: http2.NewFramer(conn, conn)}
	c.initEncoder()
	c.framer.AllowIllegalWrites = true
	if _, err := io.WriteString(conn, http2.ClientPreface); err != nil {
		return nil, err
	}
	return c, c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20})
}

func (c *rawHTTP2Client) initEncoder() { c.hpack = hpack.NewEncoder(&c.block) }

func (c *rawHTTP2Client) writeHeaders(id uint32, fields []headerField, endStream bool) error {
	c.block.Reset()
	for _, f := range fields {
		if err := c.hpack.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}); err != nil {
			return err
		}
	}
	const maxFrameSize = 16 << 10
	first := c.block.Next(maxFrameSize)
	err := c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID: id, BlockFragment: first, EndStream: endStream, EndHeaders: c.block.Len() == 0,
	})
	for err == nil && c.block.Len() > 0 {
		isLastFragment := c.block.Len() <= maxFrameSize
		err = c.framer.WriteContinuation(id, isLastFragment, c.block.Next(maxFrameSize))
	}
	return err
}

func (c *rawHTTP2Client) writeRequest(id uint32, testCase http2Case) error {
	endsWithTrailer := testCase.trailer != nil
	endsWithHeaders := testCase.body == "" && !endsWithTrailer
	if err := c.writeHeaders(id, testCase.fields, endsWithHeaders); err != nil {
		return err
	}
	if testCase.body != "" {
		if err := c.framer.WriteData(id, !endsWithTrailer, []byte(testCase.body)); err != nil {
			return err
		}
	}
	if endsWithTrailer {
		return c.writeHeaders(id, testCase.trailer, true)
	}
	return nil
}

func (c *rawHTTP2Client) readResponse(id uint32) (clientResponse, error) {
	var response clientResponse
	const defaultHeaderTableSize = 4096
	decoder := hpack.NewDecoder(defaultHeaderTableSize, func(f hpack.HeaderField) {
		if f.Name == ":status" {
			_, _ = fmt.Sscan(f.Value, &response.status)
		}
	})
	var body bytes.Buffer
	for {
		frame, err := c.framer.ReadFrame()
		if err != nil {
			return response, err
		}
		switch frame := frame.(type) {
		case *http2.SettingsFrame:
			if !frame.IsAck() {
				_ = c.framer.WriteSettingsAck()
			}
		case *http2.GoAwayFrame:
			return response, io.EOF
		case *http2.RSTStreamFrame:
			// A reset counts only if it comes before the response's status.
			if frame.StreamID == id && response.status == 0 {
				return response, errReset
			}
		case *http2.HeadersFrame:
			if _, err := decoder.Write(frame.HeaderBlockFragment()); err != nil {
				return response, err
			}
		case *http2.DataFrame:
			body.Write(frame.Data())
		}
		header := frame.Header()
		canEndStream := header.Type == http2.FrameHeaders || header.Type == http2.FrameData // both use the same bit for END_STREAM
		if header.StreamID == id && header.Flags.Has(http2.FlagDataEndStream) && canEndStream {
			if bytes.HasPrefix(body.Bytes(), []byte(`{"backend"`)) {
				return response, json.Unmarshal(body.Bytes(), &response.echo)
			}
			return response, nil
		}
	}
}

var errReset = errors.New("reset")

func (g *gateway) observeHTTP2Outcome(t *testing.T, testCase http2Case) string {
	t.Helper()
	for _, b := range g.backends {
		b.takeRequests()
	}
	sni := testCase.sni
	if sni == "" {
		sni = "one.test"
	}
	c, err := g.dialHTTP2(sni)
	if err != nil {
		return "handshake → "
	}
	defer func() { _ = c.conn.Close() }()
	const caseStream, sentinelStream = 1, 3
	const noSentinel = false
	if err := c.writeRequest(caseStream, testCase); err != nil {
		return "closed → " + strings.Join(g.backendRequests(noSentinel), ", ")
	}
	response, err := c.readResponse(caseStream)
	got := response.String()
	switch {
	case errors.Is(err, errReset):
		got = "reset"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "waits → "
	case err != nil:
		return "closed → " + strings.Join(g.backendRequests(noSentinel), ", ")
	}
	sentinel := http2Case{fields: requestFields("GET", "sentinel.test", "/sentinel")}
	err = c.writeRequest(sentinelStream, sentinel)
	if err == nil {
		response, err = c.readResponse(sentinelStream)
	}
	sentinelAnswered := err == nil
	if sentinelAnswered && response.String() != "200 sentinel" {
		got += ", sentinel got " + response.String()
	}
	return got + " → " + strings.Join(g.backendRequests(sentinelAnswered), ", ")
}

// testFrameFloods sends 2,000 frames of one kind on a connection. The gateway may close that connection, but must keep serving other
// clients.
func testFrameFloods(t *testing.T, g *gateway) {
	const lastFrame, moreFollows = true, false // the values of the flags END_STREAM and END_HEADERS
	// Each function sends one step of a flood, and is called with the stream IDs 1, 3, 5 and so on.
	for name, flood := range map[string]func(*rawHTTP2Client, uint32) error{
		"rapid reset": func(c *rawHTTP2Client, id uint32) error {
			if err := c.writeHeaders(id, requestFields("GET", "one.test", "/x"), lastFrame); err != nil {
				return err
			}
			return c.framer.WriteRSTStream(id, http2.ErrCodeCancel)
		},
		"settings": func(c *rawHTTP2Client, _ uint32) error { return c.framer.WriteSettings() },
		"pings":    func(c *rawHTTP2Client, _ uint32) error { return c.framer.WritePing(false, [8]byte{}) },
		// The next two floods open stream 1, and then send empty frames on it. In the first, the body never ends. In the second, the headers
		// never end.
		"empty data": func(c *rawHTTP2Client, id uint32) error {
			if id == 1 {
				return c.writeHeaders(1, requestFields("POST", "one.test", "/x"), moreFollows)
			}
			return c.framer.WriteData(1, moreFollows, nil)
		},
		"continuations": func(c *rawHTTP2Client, id uint32) error {
			if id == 1 {
				return c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndStream: true})
			}
			return c.framer.WriteContinuation(1, moreFollows, nil)
		},
		"priorities": func(c *rawHTTP2Client, id uint32) error {
			return c.framer.WritePriority(id, http2.PriorityParam{StreamDep: id, Weight: 1})
		},
		"window updates": func(c *rawHTTP2Client, _ uint32) error {
			const wholeConnection, maxIncrement = 0, 1<<31 - 1
			return c.framer.WriteWindowUpdate(wholeConnection, maxIncrement)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := g.dialHTTP2("one.test")
			product.Must(t, err)
			defer func() { _ = c.conn.Close() }()
			go func() { _, _ = io.Copy(io.Discard, c.conn) }()
			for i := range uint32(2000) {
				if flood(c, 2*i+1) != nil {
					break
				}
			}
			g.expectGet("one.test", "/", "200 one")
			if name == "rapid reset" { // nginx records a request that the client has canceled with the status 499
				product.Until(g.t, "the streams are counted", func() bool {
					s, err := g.scrape() // reads the Prometheus metrics
					return err == nil && s.sum("headgate_proxy_requests_total", `host="one.test"`, `status="499"`) > 0
				})
			}
		})
	}
}
