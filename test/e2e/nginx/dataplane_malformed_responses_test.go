package nginx_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/product"
)

// rawHandler handles one request on a raw connection, so it can send malformed HTTP. head holds the request line and headers, which
// have already been read. The result says whether to keep the connection open.
type rawHandler func(conn net.Conn, r *bufio.Reader, head string) bool

func startRawPeer(t *testing.T, handler rawHandler) model.Peer {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	var goroutines sync.WaitGroup
	var mu sync.Mutex // guards open
	var open []net.Conn
	goroutines.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			open = append(open, conn)
			mu.Unlock()
			goroutines.Go(func() {
				defer conn.Close()
				r := bufio.NewReader(conn)
				for keepOpen := true; keepOpen; {
					head, err := readRequestHead(r)
					if err != nil {
						return
					}
					keepOpen = handler(conn, r, head)
				}
			})
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		mu.Lock()
		for _, conn := range open {
			_ = conn.Close()
		}
		mu.Unlock()
		goroutines.Wait()
	})
	return model.Peer{Address: netip.MustParseAddrPort(l.Addr().String()), Weight: 1}
}

func readRequestHead(r *bufio.Reader) (string, error) {
	var head strings.Builder
	for {
		line, err := r.ReadString('\n')
		if err != nil || line == "\r\n" {
			return head.String(), err
		}
		head.WriteString(line)
	}
}

const (
	thenKeepOpen = true
	thenClose    = false
)

func replyWith(text string, keepOpen bool) rawHandler {
	return func(conn net.Conn, r *bufio.Reader, head string) bool {
		var bodyLength int64
		for line := range strings.Lines(head) {
			_, _ = fmt.Sscanf(line, "Content-Length: %d", &bodyLength) // other lines do not match, and change nothing
		}
		if _, err := io.CopyN(io.Discard, r, bodyLength); err != nil {
			return false
		}
		_, err := io.WriteString(conn, text)
		return err == nil && keepOpen
	}
}

func hostOfCase(name string) string {
	return strings.ReplaceAll(strings.ToLower(name), " ", "-") + ".test"
}

// malformedCase describes a peer that violates HTTP, and the expected outcome of two pipelined requests to it.
type malformedCase struct {
	handler rawHandler
	// wantResponses lists the status and body of each response that the client reads, such as "200 ok, 200 ok". nginx's error pages count as
	// empty, as in "502 ". "broken" stands for a response that is incomplete or cannot be parsed, after which the client reads nothing.
	wantResponses string
	// wantCounts is the number of requests per status in the metrics.
	wantCounts   map[int]int
	wantFailures int    // consecutive failures recorded for the peer
	wantLog      string // a substring of the error log
}

func malformedCases() map[string]malformedCase {
	const ok = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok\n"
	head := func(lines string) string { return "HTTP/1.1 200 OK\r\n" + lines + "\r\n\r\n" }
	twice := func(s string) string { return s + ", " + s }
	return map[string]malformedCase{
		// In these three cases, extra bytes follow a complete response. nginx must discard them.
		"garbage after the response": {
			handler:       replyWith(ok+"GARBAGE", thenKeepOpen),
			wantResponses: twice("200 ok"), wantCounts: map[int]int{200: 2},
			wantLog: "upstream sent more data than specified",
		},
		"a second response after the first": {
			handler:       replyWith(ok+"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nno\n", thenKeepOpen),
			wantResponses: twice("200 ok"), wantCounts: map[int]int{200: 2},
			wantLog: "upstream sent more data than specified",
		},
		"a second response after a 204": {
			handler:       replyWith("HTTP/1.1 204 No Content\r\n\r\n"+ok, thenKeepOpen),
			wantResponses: twice("204 "), wantCounts: map[int]int{204: 2},
			wantLog: "upstream sent more data than specified",
		},
		// Only nginx 1.22 accepts this response. TestMalformedBackendResponses has the expected outcome for later versions.
		"length and chunks at once": {
			handler:       replyWith(head("Content-Length: 3\r\nTransfer-Encoding: chunked")+"3\r\nok\n\r\n0\r\n\r\n", thenKeepOpen),
			wantResponses: twice("200 ok"),
			wantCounts:    map[int]int{200: 2},
		},
		// In these four cases, the body goes wrong after a valid head with status 200. nginx can only close the client's connection, so it never
		// handles the second request.
		"garbage in place of a chunk": {
			handler: replyWith(head("Transfer-Encoding: chunked")+"xyz\r\nok\n\r\n0\r\n\r\n", thenKeepOpen), wantResponses: "broken",
			wantCounts: map[int]int{200: 1},
			wantLog:    "upstream sent invalid chunked response",
		},
		"closed before the last chunk": {
			handler:       replyWith(head("Transfer-Encoding: chunked")+"3\r\nok\n\r\n", thenClose),
			wantResponses: "broken", wantCounts: map[int]int{200: 1},
			wantLog: "upstream prematurely closed connection",
		},
		"closed in the middle of a body": {
			handler: replyWith(head("Content-Length: 5")+"ok\n", thenClose), wantResponses: "broken", wantCounts: map[int]int{200: 1},
			wantLog: "upstream prematurely closed connection",
		},
		"silence in the middle of a body": {
			handler: replyWith(head("Content-Length: 5")+"ok\n", thenKeepOpen), wantResponses: "broken", wantCounts: map[int]int{200: 1},
			wantLog: "upstream timed out",
		},
		// In these five cases, no valid head arrives. Both requests get an error page, and each counts as a failure of the peer.
		"closed in the middle of a head": {
			handler: replyWith("HTTP/1.1 200 OK\r\nContent-Le", thenClose), wantResponses: twice("502 "),
			wantCounts: map[int]int{502: 2}, wantFailures: 2,
			wantLog: "upstream prematurely closed connection while reading response header",
		},
		"closed without a response": {
			handler: replyWith("", thenClose), wantResponses: twice("502 "), wantCounts: map[int]int{502: 2}, wantFailures: 2,
			wantLog: "upstream prematurely closed connection while reading response header",
		},
		"silence": {
			handler: replyWith("", thenKeepOpen), wantResponses: twice("504 "), wantCounts: map[int]int{504: 2}, wantFailures: 2,
			wantLog: "upstream timed out",
		},
		"a head of 64 KiB": {
			handler: replyWith(head("X: "+strings.Repeat("x", 64<<10)), thenKeepOpen), wantResponses: twice("502 "),
			wantCounts: map[int]int{502: 2}, wantFailures: 2,
			wantLog: "upstream sent too big header",
		},
		"a NUL in the head": {
			handler: replyWith(head("X: a\x00b\r\nContent-Length: 0"), thenKeepOpen), wantResponses: twice("502 "),
			wantCounts: map[int]int{502: 2}, wantFailures: 2,
			wantLog: "upstream sent invalid header",
		},
		// nginx treats a response that is not HTTP/1 as HTTP/0.9, which has no status line, and records it as status 9. It handles both requests,
		// but the client already fails to parse the first response.
		"no HTTP": {
			handler: replyWith("hello\r\n\r\n", thenClose), wantResponses: "broken", wantCounts: map[int]int{9: 2}, wantFailures: 2,
			wantLog: "upstream sent no valid HTTP/1.0 header",
		},
	}
}

// Extra bytes from a peer must never become the response to another request. The metrics must count each request, the proxy must
// record the peer's failures, and the error log must name the peer and its mistake.
func TestMalformedBackendResponses(t *testing.T) {
	t.Parallel()
	settings := defaultSettings()
	settings.RequestMetrics = true
	p := startProxy(t, settings)
	cases := malformedCases()
	// nginx 1.23 and later reject a response that has both Content-Length and Transfer-Encoding.
	if !strings.HasPrefix(installedNginx(t).Version, "1.22.") {
		both := cases["length and chunks at once"]
		both.wantResponses = "502 , 502 "
		both.wantCounts = map[int]int{502: 2}
		both.wantFailures = 2
		both.wantLog = `sent "Content-Length" and "Transfer-Encoding" headers at the same time`
		cases["length and chunks at once"] = both
	}
	peersByCase := map[string]model.Peer{}
	for name, c := range cases {
		host := model.HostName(hostOfCase(name))
		peersByCase[name] = startRawPeer(t, c.handler)
		route := newRoute(model.PathPrefix, "/", model.UpstreamID("d/"+host+"/80"))
		withLongTimeouts(1)(route)
		if c.wantLog == "upstream timed out" { // The peer stays silent, so shorten the wait.
			route.Timeouts.Read = time.Second
		}
		p.model.Hosts = append(p.model.Hosts, newHost(host, route))
		p.model.Upstreams = p.model.Upstreams.With(&model.Upstream{
			ID: "d/" + model.UpstreamID(host) + "/80", Peers: []model.Peer{peersByCase[name]},
		})
	}
	p.push()
	for name, c := range cases {
		host := hostOfCase(name)
		t.Run(name, func(t *testing.T) {
			if got := strings.Join(p.sendPipelined(t, host), ", "); got != c.wantResponses {
				t.Errorf("the client read %q, want %q", got, c.wantResponses)
			}
			p.eventually("the requests are counted", func() error {
				got := map[int]int{}
				for series, n := range valuesByLabels(p.metrics()[requestsTotalMetric]) {
					var status int
					if strings.HasPrefix(series, "host="+host+",") {
						lastLabelValue := series[strings.LastIndex(series, "=")+1:]
						_, _ = fmt.Sscanf(lastLabelValue, "%d", &status)
						got[status] += int(n)
					}
				}
				if fmt.Sprint(got) != fmt.Sprint(c.wantCounts) {
					return fmt.Errorf("%v, want %v", got, c.wantCounts)
				}
				return nil
			})
			if got := p.peerReportFor("d/" + host + "/80").Peers[0].Failures; got != c.wantFailures {
				t.Errorf("%d failures are recorded for the peer, want %d", got, c.wantFailures)
			}
			logged := false
			for line := range strings.Lines(p.errorLog()) {
				namesPeerAndHost := strings.Contains(line, peersByCase[name].Address.String()) && strings.Contains(line, host)
				if namesPeerAndHost && strings.Contains(line, c.wantLog) {
					logged = true
				}
			}
			if c.wantLog != "" && !logged {
				t.Errorf("no line of the error log says %q of %s and %s", c.wantLog, peersByCase[name].Address, host)
			}
		})
	}
}

// sendPipelined sends a POST and a GET in one write, and returns the responses in the format of wantResponses.
func (p *testProxy) sendPipelined(t *testing.T, host string) []string {
	t.Helper()
	conn, err := net.Dial("tcp", p.http.String())
	product.Must(t, err)
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
	_, err = fmt.Fprintf(conn,
		"POST /1 HTTP/1.1\r\nHost: %[1]s\r\nContent-Length: 4\r\n\r\nbodyGET /2 HTTP/1.1\r\nHost: %[1]s\r\nConnection: close\r\n\r\n", host)
	product.Must(t, err)
	var got []string
	r := bufio.NewReader(conn)
	for {
		res, err := http.ReadResponse(r, nil)
		// ReadResponse returns this error also for the normal end of the connection, after the last response.
		if errors.Is(err, io.ErrUnexpectedEOF) && len(got) > 0 {
			return got
		}
		if err != nil {
			_, _ = io.Copy(io.Discard, conn) // disconnecting early would be counted as status 499
			return append(got, "broken")
		}
		body, err := io.ReadAll(res.Body)
		if err != nil {
			return append(got, "broken")
		}
		if res.StatusCode >= 500 {
			body = nil // ignore nginx's error page
		}
		got = append(got, fmt.Sprintf("%d %s", res.StatusCode, strings.TrimSpace(string(body))))
	}
}

// unframedResponses returns responses without a valid final status (RFC 9110, section 15). They are "unframed" because nginx, by default,
// passes on everything that follows their head, without telling the client where it ends.
//
// In most of them, a second response with the body "smuggled" follows. A client could take that for the response to its next request.
func unframedResponses(t *testing.T) map[string]string {
	t.Helper()
	const smuggled = "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nsmuggled"
	texts := map[string]string{
		"000":               "HTTP/1.1 000 Zero\r\n\r\n" + smuggled,
		"000 with a length": "HTTP/1.1 000 Zero\r\nContent-Length: 3\r\n\r\nok\n",
		"099":               "HTTP/1.1 099 Low\r\n\r\n" + smuggled,
		"100":               "HTTP/1.1 100 Continue\r\n\r\n" + smuggled + smuggled,
		"101 unasked":       "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n" + smuggled,
		"103":               "HTTP/1.1 103 Early Hints\r\nLink: </x>\r\n\r\n" + smuggled + smuggled,
		"199":               "HTTP/1.1 199 High\r\nContent-Length: 3\r\n\r\nok\n" + smuggled,
		"no HTTP":           "hello\r\n" + smuggled,
		"two digits":        "HTTP/1.1 20 OK\r\nContent-Length: 3\r\n\r\nok\n" + smuggled,
		"four digits":       "HTTP/1.1 2000 OK\r\nContent-Length: 3\r\n\r\nok\n" + smuggled,
	}
	if installedNginx(t).Version >= "1.29" { // these versions handle 103 Early Hints correctly
		delete(texts, "103")
	}
	return texts
}

// In strict mode (StrictAnswers), the client gets 502 instead of an unframed response, and its connection is closed. The metrics count the
// 502, and the error log names the peer.
func TestStrictModeRejectsUnframedResponses(t *testing.T) {
	t.Parallel()
	settings := defaultSettings()
	settings.RequestMetrics = true
	settings.StrictAnswers = true
	p := startProxy(t, settings)
	responseByCase := unframedResponses(t)
	// The next three responses are unusual, but must pass.
	responseByCase["999"] = "HTTP/1.1 999 High\r\n\r\nok\n"
	responseByCase["204 with a body"] = "HTTP/1.1 204 No Content\r\nContent-Length: 3\r\n\r\nok\n"
	responseByCase["chunked"] = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nok\n\r\n0\r\n\r\n"
	hosts, peers := map[string]string{}, map[string]model.Peer{}
	addCase := func(name string, peer model.Peer) {
		host := model.HostName(hostOfCase(name))
		hosts[name], peers[name] = string(host), peer
		route := newRoute(model.PathPrefix, "/", model.UpstreamID("d/"+host+"/80"))
		withLongTimeouts(1)(route)
		p.model.Hosts = append(p.model.Hosts, newHost(host, route))
		p.model.Upstreams = p.model.Upstreams.With(&model.Upstream{
			ID: "d/" + model.UpstreamID(host) + "/80", Peers: []model.Peer{peer}, Ejection: model.Ejection{Off: true},
		})
	}
	for name, text := range responseByCase {
		addCase(name, startRawPeer(t, replyWith(text, thenClose)))
	}
	// Each case pipelines a second request to this host. Its response shows whether the connection stayed open.
	addCase("sentinel", startRawPeer(t, replyWith("HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nsentinel", thenKeepOpen)))
	p.push()
	for name := range responseByCase {
		t.Run(name, func(t *testing.T) {
			got := p.sendRaw(fmt.Sprintf("GET /1 HTTP/1.1\r\nHost: %s\r\n\r\nGET /2 HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n",
				hosts[name], hosts["sentinel"]))
			if strings.Contains(got, "smuggled") || strings.Contains(got, "hello") {
				t.Errorf("the client read %q", got)
			}
			statusLine, _, _ := strings.Cut(got, "\r\n")
			count502s := func() float64 {
				counts := valuesByLabels(p.metrics()[requestsTotalMetric])
				return counts["host="+hosts[name]+",ingress=,kind=,method=GET,namespace=,port=,service=,status=502"]
			}
			_, wantRejected := unframedResponses(t)[name]
			isSingleResponse := strings.Count(got, "HTTP/1.1 ") == 1
			isComplete502Page := statusLine == "HTTP/1.1 502 Bad Gateway" && strings.HasSuffix(got, "</html>\r\n")
			switch {
			case !wantRejected:
				if strings.HasPrefix(statusLine, "HTTP/1.1 502") || !strings.HasSuffix(got, "sentinel") {
					t.Errorf("the client read %q, want both responses", got)
				}
				return
			// nginx takes these responses for HTTP/0.9, which has no status line. So it cannot send a 502, and only closes the connection.
			case name == "no HTTP" || strings.HasSuffix(name, "digits"):
				if got != "" {
					t.Errorf("the client read %q, want the end of the connection", got)
				}
			case !isSingleResponse || !isComplete502Page:
				t.Errorf("the client read %q, want 502 and the end of the connection", got)
			default: // the client has received the expected 502
				p.eventually("it is counted", func() error {
					if n := count502s(); n != 1 {
						return fmt.Errorf("%v responses with 502 are counted, want 1", n)
					}
					return nil
				})
			}
			want := fmt.Sprintf("endpoint %s of d/%s/80 answers with status", peers[name].Address, hosts[name])
			if !strings.Contains(p.errorLog(), want) {
				t.Errorf("the error log lacks: %s", want)
			}
		})
	}
	for name := range unframedResponses(t) {
		t.Run("HTTP/2 "+name, func(t *testing.T) {
			res, err := p.trySend(t.Context(), testRequest{host: hosts[name], path: "/", tls: true, http2: true})
			isBadGateway := err == nil && res.Status == 502
			streamWasReset := err != nil && strings.Contains(err.Error(), "stream error")
			if !isBadGateway && !streamWasReset {
				t.Errorf("%d %q %v, want 502 or the end of the stream", res.Status, res.Body, err)
			}
		})
	}
	if workers := p.state().Workers; len(workers) != 2 { // The proxy has started with two workers.
		t.Errorf("want both workers still running, got %+v", workers)
	}
}

// In strict mode, 101 Switching Protocols is still allowed if the client asked for the upgrade.
func TestStrictModeAllowsWebSockets(t *testing.T) {
	t.Parallel()
	settings := defaultSettings()
	settings.StrictAnswers = true
	p := startProxy(t, settings)
	peer := startRawPeer(t,
		replyWith("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nthrough the tunnel", thenClose))
	p.model.Hosts = []*model.Host{newHost("a.test", newRoute(model.PathPrefix, "/", "d/a/80"))}
	p.model.Upstreams = sorted.Of(&model.Upstream{ID: "d/a/80", Peers: []model.Peer{peer}})
	p.push()
	got := p.sendRaw("GET / HTTP/1.1\r\nHost: a.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 101 ") || !strings.HasSuffix(got, "through the tunnel") {
		t.Errorf("the client read %q", got)
	}
}

// A peer sends an unsolicited 100 Continue or 103 Early Hints after it has read the body. Its client must still get the final
// response, and the next client must not be affected.
func TestLateContinue(t *testing.T) {
	t.Parallel()
	const ok = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok\n"
	for name, interimResponse := range map[string]string{
		"100": "HTTP/1.1 100 Continue\r\n\r\n", "103": "HTTP/1.1 103 Early Hints\r\nLink: </x>\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			sendInterimForPOST := func(conn net.Conn, r *bufio.Reader, head string) bool {
				if strings.HasPrefix(head, "POST") {
					return replyWith(interimResponse+ok, thenKeepOpen)(conn, r, head)
				}
				return replyWith(ok, thenKeepOpen)(conn, r, head)
			}
			p := serveUpstream(t, &model.Upstream{Peers: []model.Peer{startRawPeer(t, sendInterimForPOST)}}, func(r *model.Route) {
				withLongTimeouts(1)(r)
				r.Timeouts.Read = 2 * time.Second // nginx may not find the end of such a response, and then waits for this timeout
			})
			for range 4 {
				got := p.send(testRequest{
					host: "a.test", path: "/", method: http.MethodPost, body: strings.NewReader("body"),
					header: map[string]string{"Expect": "100-continue"},
				})
				if got.Status != 200 || got.Body != "ok\n" {
					t.Errorf("the first client: %d %q", got.Status, got.Body)
				}
				if got := p.get("a.test", "/"); got.Status != 200 || got.Body != "ok\n" {
					t.Errorf("another client: %d %q", got.Status, got.Body)
				}
			}
		})
	}
}

// A request tries only a limited number of peers, because trying hundreds that refuse connections would block the worker for seconds.
func TestManyPeersThatRefuse(t *testing.T) {
	t.Parallel()
	// The route allows three tries, and the first eight refused connections do not count as tries. That makes 11 attempts for each request.
	// maxAttempts adds some tolerance.
	const peerCount, maxAttempts = 500, 16
	u := &model.Upstream{}
	for i := range peerCount {
		const closedPort = 1
		loopback := netip.AddrFrom4([4]byte{127, 1, byte(i >> 8), byte(i)})
		u.Peers = append(u.Peers, model.Peer{Address: netip.AddrPortFrom(loopback, closedPort), Weight: 1})
	}
	p := serveUpstream(t, u, withShortTimeouts(3))
	const requests = 5
	for range requests {
		if got := p.send(defaultRequest()); got.Status != 502 {
			t.Errorf("status %d, want 502", got.Status)
		}
	}
	if tried := strings.Count(p.errorLog(), "connect() failed"); tried > requests*maxAttempts {
		t.Errorf("%d requests tried %d of %d peers, want at most %d each", requests, tried, peerCount, maxAttempts)
	}
}
