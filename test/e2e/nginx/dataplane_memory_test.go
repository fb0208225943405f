package nginx_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/process"
	"headgate/internal/sorted"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func (p *testProxy) workerKiB() (sum int) {
	for _, pid := range p.workerPIDs() {
		memory, err := process.ByPID(pid).Memory()
		product.Must(p.t, err)
		sum += int(memory.Anonymous >> 10)
	}
	return sum
}

// The burst has far fewer requests than lua_malloc_trim waits for. One connection in fifty stays open, because malloc would otherwise
// shrink the heap from its end by itself.
func TestWorkersReturnTheMemoryOfABurst_Integration(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithHosts(t, defaultSettings(), newHost("a.test", newRoute(model.PathPrefix, "/", "d/a/80")))
	before := p.workerKiB()
	var burst []net.Conn
	for i := range 800 {
		conn, err := tls.Dial("tcp", p.https.String(), &tls.Config{InsecureSkipVerify: true})
		product.Must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		_, err = responseClosesConnection(conn, "/")
		product.Must(t, err)
		if i%50 != 49 {
			burst = append(burst, conn)
		}
	}
	added := p.workerKiB() - before
	for _, conn := range burst {
		product.Must(t, conn.Close())
	}
	const trimInterval = 30 * time.Second
	product.Must(t, product.Poll(trimInterval+15*time.Second, func() error {
		if left := p.workerKiB() - before; left > added/2 {
			return fmt.Errorf("the burst has added %d KiB, of which %d are left", added, left)
		}
		return nil
	}))
}

// nginx frees the memory of a request only at its end, so the filter that looks for that end must take none for each piece. With a
// buffer of 1 KiB, each KiB is at least one piece. Lua's heap may still grow by 1 to 2 MiB, until its collector starts.
func TestALongResponseTakesNoMemory_Integration(t *testing.T) {
	t.Parallel()
	const warmUpPieces, pieces, smallestAllocation = 50_000, 300_000, 16
	peer := startRawPeer(t, func(conn net.Conn, _ *bufio.Reader, head string) bool {
		response := "HTTP/1.1 200 OK\r\n\r\n"
		if strings.Contains(head, "/announced") {
			response = "HTTP/1.1 200 OK\r\nContent-Length: 999000000\r\n\r\n"
		}
		_, err := io.WriteString(conn, response)
		for data := make([]byte, 64<<10); err == nil; {
			_, err = conn.Write(data)
		}
		return false
	})
	route := newRoute(model.PathPrefix, "/", "d/a/80")
	route.Profile.BufferSize = 1
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		Upstreams: sorted.Of(&model.Upstream{ID: "d/a/80", Algorithm: model.RoundRobin, Peers: []model.Peer{peer}}),
		Hosts:     []*model.Host{newHost("", route)},
	})
	for _, path := range []string{"/endless", "/announced"} {
		response := p.httpClient(httpclient.HTTP2).Open(t, httpclient.Request{URL: "https://a" + path})
		memoryAfter := func(kib int64) int {
			_, err := io.CopyN(io.Discard, response.Body, kib<<10)
			product.Must(t, err)
			return p.workerKiB()
		}
		before := memoryAfter(warmUpPieces)
		added := memoryAfter(pieces) - before
		if added<<10 > pieces*smallestAllocation/2 {
			t.Errorf("%s: %d pieces have added %d KiB", path, pieces, added)
		}
		product.Must(t, response.Body.Close())
	}
}
