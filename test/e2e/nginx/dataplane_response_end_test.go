package nginx_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// streamEnd says how an HTTP/2 response has ended.
type streamEnd string

const (
	withHeaders    streamEnd = "with the headers"
	withData       streamEnd = "with the last data"
	withEmptyFrame streamEnd = "with an empty frame"
	withReset      streamEnd = "with a reset"
)

type framedResponse struct {
	status string
	body   []byte
	end    streamEnd
}

// getFrames sends one request over HTTP/2. The server may send no more than window bytes before the client has read them.
func (p *testProxy) getFrames(t *testing.T, method, path string, window uint32) (response framedResponse) {
	conn, err := tls.Dial("tcp", p.https.String(), &tls.Config{NextProtos: []string{"h2"}, InsecureSkipVerify: true})
	product.Must(t, err)
	defer conn.Close()
	product.Must(t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
	_, err = io.WriteString(conn, http2.ClientPreface)
	product.Must(t, err)
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	fields := [][2]string{{":method", method}, {":scheme", "https"}, {":path", path}, {":authority", "a"}, {"accept-encoding", "gzip"}}
	for _, h := range fields {
		product.Must(t, encoder.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]}))
	}
	framer := http2.NewFramer(conn, conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	product.Must(t, framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window}))
	product.Must(t, framer.WriteWindowUpdate(0, 1<<30))
	product.Must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndStream: true, EndHeaders: true}))
	for response.end == "" {
		frame, err := framer.ReadFrame()
		product.Must(t, err)
		switch f := frame.(type) {
		case *http2.RSTStreamFrame:
			response.end = withReset
		case *http2.MetaHeadersFrame:
			response.status = f.PseudoValue("status")
			if f.StreamEnded() {
				response.end = withHeaders
			}
		case *http2.DataFrame:
			response.body = append(response.body, f.Data()...)
			switch {
			case f.StreamEnded() && f.Length == 0:
				response.end = withEmptyFrame
			case f.StreamEnded():
				response.end = withData
			case f.Length > 0:
				product.Must(t, framer.WriteWindowUpdate(1, f.Length))
			}
		}
	}
	return response
}

// numberedText returns a text in which a lost or repeated piece cannot go unnoticed.
func numberedText(size int) string {
	var text strings.Builder
	for text.Len() < size {
		fmt.Fprintln(&text, text.Len())
	}
	return text.String()[:size]
}

type responseEndCase struct {
	name string
	// pieces are written with pauses, so that nginx reads them one by one. The backend then closes the connection.
	pieces       []string
	status, body string
	end          streamEnd
}

func responseEndCases() []responseEndCase {
	head := func(length int, lines string) string {
		return fmt.Sprintf("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n%s\r\n", length, lines)
	}
	const chunked, partial = "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n",
		"HTTP/1.1 206 Partial Content\r\nConnection: close\r\nContent-Range: bytes 5-9/20\r\nContent-Length: 5\r\n\r\n"
	small, medium, large := numberedText(1<<10), numberedText(200<<10), numberedText(1<<20)
	return []responseEndCase{
		{"small", []string{head(len(small), "") + small}, "200", small, withData},
		{"medium", []string{head(len(medium), "") + medium}, "200", medium, withData},
		{"large", []string{head(len(large), "") + large}, "200", large, withEmptyFrame},
		{"slow", []string{head(10, ""), "hello", "worl", "d"}, "200", "helloworld", withData},
		{"empty", []string{head(0, "")}, "200", "", ""},
		{"range", []string{partial + "hello"}, "206", "hello", withData},
		{"large-header", []string{head(5, "Cookie: "+strings.Repeat("c", 32<<10-100)+"\r\n") + "hello"}, "200", "hello", withData},
		{"too-long", []string{head(5, "") + "helloworld"}, "200", "hello", ""},
		{"too-long-later", []string{head(5, "") + "hello", "world"}, "200", "hello", withData},
		{"cut", []string{head(10, "") + "hello", "worl"}, "200", "helloworl", withReset},
		{"cut-buffered", []string{head(10, "X-Accel-Buffering: yes\r\n") + "hello"}, "200", "hello", withReset},
		{"cut-chunks", []string{chunked + "5\r\nhello\r\n"}, "200", "hello", withReset},
		{"buffered", []string{head(len(medium), "X-Accel-Buffering: yes\r\n"), medium[:1000], medium[1000:]}, "200", medium, ""},
		{"chunks", []string{chunked + "5\r\nhello\r\n", "5\r\nworld\r\n0\r\n\r\n"}, "200", "helloworld", withEmptyFrame},
		{"until-closed", []string{"HTTP/1.1 200 OK\r\n\r\nhello", "world"}, "200", "helloworld", withEmptyFrame},
		{"compressed", []string{head(len(medium), "Content-Type: text/html\r\n"), medium[:1000], medium[1000:]}, "200", medium, ""},
		// The first chunk is as long as the Content-Length, which nginx ignores in a chunked response. Newer versions refuse such a response.
		{"both-framings", []string{head(10, "Transfer-Encoding: chunked\r\n") + "5\r\nhello\r\n", "1\r\n!\r\n0\r\n\r\n"}, "200", "hello!", ""},
	}
}

func startPeerForResponseEnds(t *testing.T) *model.Upstream {
	cases := responseEndCases()
	peer := startRawPeer(t, func(conn net.Conn, _ *bufio.Reader, head string) bool {
		for _, c := range cases {
			if !strings.Contains(head, "/"+c.name+" HTTP/") {
				continue
			}
			for _, piece := range c.pieces {
				_, _ = io.WriteString(conn, piece)
				time.Sleep(30 * time.Millisecond) // lets nginx read this piece alone
			}
		}
		return false
	})
	return &model.Upstream{ID: "d/a/80", Algorithm: model.RoundRobin, Peers: []model.Peer{peer}}
}

func (c responseEndCase) check(t *testing.T, got framedResponse) {
	t.Helper()
	if c.name == "both-framings" && got.status == "502" {
		return
	}
	if c.name == "compressed" {
		plain, err := gzip.NewReader(bytes.NewReader(got.body))
		product.Must(t, err)
		got.body, err = io.ReadAll(plain)
		product.Must(t, err)
	}
	// A reset may overtake the data before it.
	bodyFits := string(got.body) == c.body || c.end == withReset && strings.HasPrefix(c.body, string(got.body))
	endFits := got.end == c.end || c.end == "" && got.end != withReset
	if got.status != c.status || !bodyFits || !endFits {
		t.Errorf("got %s with %d bytes, ending %s; want %s with %d bytes, ending %q",
			got.status, len(got.body), got.end, c.status, len(c.body), c.end)
	}
}

// An HTTP/2 response of known length ends with its last data, which saves a write. No other response may end early, or seem whole.
func TestHTTP2ResponsesEndWithTheirLastData(t *testing.T) {
	t.Parallel()
	settings := defaultSettings()
	settings.HTTP = model.DefaultHTTP()
	settings.HTTP.Gzip = model.Compression{Level: 1, MinBytes: 20, Types: []string{"text/html"}}
	ownLocation := newRoute(model.PathPrefix, "/own", "d/a/80")
	ownLocation.Profile.RequestUnbuffered = true
	p := startProxyWithModel(t, settings, model.Model{
		Upstreams: sorted.Of(startPeerForResponseEnds(t)),
		Hosts:     []*model.Host{newHost("", ownLocation, newRoute(model.PathPrefix, "/", "d/a/80"))},
	})
	const wideWindow, narrowWindow = 1 << 24, 1000
	for _, c := range responseEndCases() {
		t.Run(c.name, func(t *testing.T) {
			c.check(t, p.getFrames(t, http.MethodGet, "/"+c.name, wideWindow))
			c.check(t, p.getFrames(t, http.MethodGet, "/"+c.name, narrowWindow))
			c.check(t, p.getFrames(t, http.MethodGet, "/own/"+c.name, wideWindow))
		})
	}
	responseEndCase{status: "200", end: withHeaders}.check(t, p.getFrames(t, http.MethodHead, "/empty", wideWindow))
	checkWholeAndCutResponses(t, func(path string) httpclient.Response {
		return httpclient.Client{HTTPS: p.https.String()}.Get(t.Context(), "https://a"+path)
	})
}

// The same server block serves HTTP/3, so its responses pass the filter that finds the end.
func TestHTTP3ResponsesAreWholeOrCut(t *testing.T) {
	t.Parallel()
	p := startHTTP3Proxy(t, defaultSettings(), newHost("", newRoute(model.PathPrefix, "/", "d/a/80")))
	p.model.Upstreams = sorted.Of(startPeerForResponseEnds(t))
	p.push()
	transport := p.quicClient()
	checkWholeAndCutResponses(t, func(path string) httpclient.Response {
		return httpclient.Client{}.Do(t.Context(), httpclient.Request{URL: "https://a" + path, Via: transport})
	})
}

func checkWholeAndCutResponses(t *testing.T, get func(path string) httpclient.Response) {
	t.Helper()
	for _, c := range responseEndCases() {
		got := get("/" + c.name)
		if c.name == "both-framings" && got.Status == http.StatusBadGateway {
			continue
		}
		if isCut := got.Err != nil; isCut != (c.end == withReset) || !isCut && got.Body != c.body {
			t.Errorf("%s over %s: got %d bytes and the error %v, want %d bytes, ending %q",
				c.name, got.Proto, len(got.Body), got.Err, len(c.body), c.end)
		}
	}
}
