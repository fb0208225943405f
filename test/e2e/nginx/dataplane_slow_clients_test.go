package nginx_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/product"
)

// shortenClientTimeouts sets the client timeouts in nginx.conf to 3 seconds and reloads nginx, to keep the test fast.
func (p *testProxy) shortenClientTimeouts() {
	p.t.Helper()
	file := p.dir + "/nginx.conf"
	text, err := os.ReadFile(file)
	product.Must(p.t, err)
	short := regexp.MustCompile(`(client_(?:header|body)_timeout|send_timeout) \d+s;`).ReplaceAll(text, []byte("$1 3s;"))
	if bytes.Equal(short, text) {
		p.t.Fatal("nginx.conf has no time-outs for clients")
	}
	product.Must(p.t, os.WriteFile(file, short, 0o600))
	oldWorkers := p.workerPIDs()
	product.Must(p.t, p.cmd.Process.Signal(syscall.SIGHUP))
	p.awaitWorkersExit(oldWorkers)
}

// Stalled clients must show up in the connection metrics. When nginx times them out, each client that had begun a request counts as a
// request with status 408. Its host label is set only if the headers were complete.
//
// A client that disconnects by itself is not tested here. It counts as 400 before the end of its headers, and as 499 afterwards.
func TestSlowClientsAppearInMetrics(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithMetrics(t, defaultSettings()) // the Ingress d/one routes a.test to port 80 of the Service a
	p.shortenClientTimeouts()
	const clientsPerKind = 5
	var conns []net.Conn
	connectAndStall := func(text string) {
		t.Helper()
		for range clientsPerKind {
			conn, err := net.Dial("tcp", p.http.String())
			product.Must(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
			if _, err := io.WriteString(conn, text); err != nil {
				t.Fatal(err)
			}
			conns = append(conns, conn)
		}
	}
	connectAndStall("GET /x HTTP/1.1\r\nHost: a.test\r\nX:")                             // stalls in the headers
	connectAndStall("POST /x HTTP/1.1\r\nHost: a.test\r\nContent-Length: 1000\r\n\r\nb") // stalls in the body
	connectAndStall("GE")                                                                // stalls in the request line
	connectAndStall("")                                                                  // sends nothing
	p.eventually("the metrics show the connections", func() error {
		countByState := valuesByLabels(p.metrics()["headgate_proxy_connections"])
		// All four kinds of clients count as "active". A client that has sent nothing also counts as "waiting", a client with incomplete headers
		// as "reading", and a client with complete headers as "writing". The numbers are lower bounds, because the request for the metrics has a
		// connection too.
		for label, minimum := range map[string]float64{
			"state=active": 4 * clientsPerKind, "state=waiting": clientsPerKind, "state=reading": clientsPerKind, "state=writing": clientsPerKind,
		} {
			if countByState[label] < minimum {
				return fmt.Errorf("%v", countByState)
			}
		}
		return nil
	})
	if n := p.metrics()["headgate_proxy_connections_accepted_total"].GetMetric()[0].GetCounter().GetValue(); n < 4*clientsPerKind {
		t.Errorf("%v connections were accepted, at least %d were made", n, 4*clientsPerKind)
	}
	if n := p.metrics()["headgate_proxy_connections_dropped_total"].GetMetric()[0].GetCounter().GetValue(); n != 0 {
		t.Errorf("%v connections were dropped", n)
	}
	for _, conn := range conns {
		if _, err := io.Copy(io.Discard, conn); err != nil && !strings.Contains(err.Error(), "reset") {
			t.Errorf("the gateway does not disconnect a slow client: %v", err)
		}
	}
	// These are the clients that stall in the headers, in the body, and in the request line. Those that sent nothing are not counted.
	want := map[string]float64{
		"host=,ingress=,kind=,method=GET,namespace=,port=,service=,status=408":                        clientsPerKind,
		"host=a.test,ingress=d/one,kind=Ingress,method=POST,namespace=d,port=80,service=a,status=408": clientsPerKind,
		"host=,ingress=,kind=,method=OTHER,namespace=,port=,service=,status=408":                      clientsPerKind,
	}
	p.eventually("the timed-out requests are counted", func() error {
		got := valuesByLabels(p.metrics()[requestsTotalMetric])
		if fmt.Sprint(got) != fmt.Sprint(want) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
}
