package nginx_test

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

// randomHeaders returns random values for the request headers from which the proxy derives its own headers. Some values contain line
// breaks or control characters. The first header is always the host.
func randomHeaders(random *rand.Rand) (headers []hpack.HeaderField) {
	// Some harmless pieces only resemble a line break: escaped forms, the Latin-1 "next line" (0x85), and U+560A, whose low byte is LF.
	harmless := []string{
		"a", "websocket", "h2c", "192.0.2.1", ":80", ", ", " ", "\t", "$host", "%0d%0a", `\r\n`, "\x85", "\xe5\x98\x8a", strings.Repeat("x", 300),
	}
	hostile := []string{"\r", "\n", "\r\n", "\x00", "\r\n ", "\rEvil: 1", "\x0b", "\x7f"}
	randomValue := func() (s string) {
		for range random.IntN(4) {
			pieces := harmless
			if random.IntN(10) == 0 {
				pieces = hostile
			}
			s += pieces[random.IntN(len(pieces))]
		}
		return s
	}
	// The plain hostname is listed twice to make it more likely.
	hosts := []string{"p.test", "p.test", "P.Test.:8080", "p.test" + randomValue(), "p.test:" + randomValue()}
	host := hosts[random.IntN(len(hosts))]
	headers = append(headers, hpack.HeaderField{Name: "host", Value: host})
	names := []string{
		"upgrade", "x-request-id", "x-forwarded-for", "x-forwarded-host", "x-real-ip", "x-scheme", "x-original-forwarded-for", "accept",
	}
	for range random.IntN(4) {
		headers = append(headers, hpack.HeaderField{Name: names[random.IntN(len(names))], Value: randomValue()})
	}
	return headers
}

// sendRawHTTP1 sends the headers without validating them, and returns the response body.
func (p *testProxy) sendRawHTTP1(path string, headers []hpack.HeaderField) string {
	text := "GET " + path + " HTTP/1.1\r\nConnection: close\r\n"
	for _, h := range headers {
		text += h.Name + ": " + h.Value + "\r\n"
	}
	_, body, _ := strings.Cut(p.sendRaw(text+"\r\n"), "\r\n\r\n")
	return body
}

// sendRawHTTP2 is like sendRawHTTP1, but uses HTTP/2 frames, in which a header value can contain any byte. headers[0] must be the host.
func (p *testProxy) sendRawHTTP2(path string, headers []hpack.HeaderField) (body string) {
	conn, err := tls.Dial("tcp", p.https.String(), &tls.Config{NextProtos: []string{"h2"}, InsecureSkipVerify: true})
	product.Must(p.t, err)
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
	var block, frames bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	pseudoHeaders := []hpack.HeaderField{
		{Name: ":method", Value: "GET"}, {Name: ":scheme", Value: "https"}, {Name: ":path", Value: path},
		{Name: ":authority", Value: headers[0].Value},
	}
	for _, h := range slices.Concat(pseudoHeaders, headers[1:]) {
		product.Must(p.t, encoder.WriteField(h))
	}
	framer := http2.NewFramer(&frames, conn)
	product.Must(p.t, framer.WriteSettings())
	product.Must(p.t,
		framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndStream: true, EndHeaders: true}))
	_, err = io.WriteString(conn, http2.ClientPreface+frames.String())
	product.Must(p.t, err)
	for {
		frame, err := framer.ReadFrame()
		product.Must(p.t, err)
		switch f := frame.(type) {
		case *http2.RSTStreamFrame, *http2.GoAwayFrame:
			return body
		case *http2.DataFrame:
			body += string(f.Data())
			if f.StreamEnded() {
				return body
			}
		}
	}
}

// Client input must not be able to inject headers. A route that overrides the Host has a list of headers of its own, and Lua instead of
// nginx removes the forged ones. For random client input, it must give the backend the same headers as an ordinary route.
func TestClientsCannotInjectHeaders(t *testing.T) {
	t.Parallel()
	referenceRoute := newRoute(model.PathPrefix, "/apart", "d/a/80")
	referenceRoute.PeerHost = "a.internal"
	referenceRoute.Profile = model.Profile{PeerHost: true}
	p := startProxy(t, defaultSettings(), referenceRoute.Profile)
	// The backend responds with the request line and headers that it received.
	echo := startRawPeer(t, func(conn net.Conn, _ *bufio.Reader, head string) bool {
		_, err := fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(head), head)
		return err == nil
	})
	p.model.Upstreams = sorted.Of(&model.Upstream{ID: "d/a/80", Algorithm: model.RoundRobin, Peers: []model.Peer{echo}})
	p.model.Hosts = []*model.Host{newHost("", referenceRoute, newRoute(model.PathPrefix, "/", "d/a/80"))}
	p.push()
	generatedRequestID := regexp.MustCompile(`X-Request-ID: [0-9a-f]{32}\r`)
	// parseHead takes the backend's echo of a request, and returns its Host and its other header lines, sorted. It returns nothing if nginx
	// has rejected the request. Generated request IDs always differ, so it replaces them with "new".
	parseHead := func(head string) (string, []string) {
		if !strings.HasPrefix(head, "GET ") {
			return "", nil
		}
		all := strings.Split(generatedRequestID.ReplaceAllString(head, "X-Request-ID: new\r"), "\r\n")
		hostLine, otherLines := all[1], all[2:]
		return strings.TrimPrefix(hostLine, "Host: "), slices.Sorted(slices.Values(otherLines))
	}
	random, served := seed.Rand(t), 0
	for i := range 600 {
		headers, send := randomHeaders(random), p.sendRawHTTP1
		if i%4 == 0 {
			send = p.sendRawHTTP2
		}
		host, got := parseHead(send("/", headers))
		_, want := parseHead(send("/apart", headers))
		// The reference route overrides the Host, so compare the Host with that route's X-Forwarded-Host instead.
		hostDiffers := got != nil && !slices.Contains(want, "X-Forwarded-Host: "+host)
		if !slices.Equal(got, want) || hostDiffers {
			t.Fatalf("%q:\n got %q with the Host %q\nwant %q", headers, got, host, want)
		}
		if slices.ContainsFunc(got, func(line string) bool { return strings.ContainsAny(line, "\r\n") }) {
			t.Fatalf("%q: a header of the backend has a line break: %q", headers, got)
		}
		if got != nil {
			served++
		}
	}
	if served < 300 { // the comparison proves little if nginx rejects most of the requests
		t.Errorf("only %d requests reached the peer", served)
	}
}
