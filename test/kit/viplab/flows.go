package viplab

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/netns"
)

// Flows is a set of long-lived connections, each of which sends a request every 100 ms. It shows which connections survive a failover.
type Flows struct {
	stop        chan struct{}
	senders     sync.WaitGroup
	mu          sync.Mutex // guards failures, failedAt and lastSuccess
	failures    []string
	failedAt    []time.Time
	lastSuccess map[int]time.Time // by connection index: when its last successful request began
	count       int
	timeout     time.Duration // for one response
}

const (
	flowPause = 100 * time.Millisecond
	// flowTimeout is the timeout for a response. It leaves time for TCP retransmissions.
	flowTimeout = 5 * time.Second
)

// OpenFlows opens n connections from a namespace to port 80 of an address. They are closed when the test ends.
func OpenFlows(t testing.TB, from *netns.Namespace, ip netip.Addr, n int) *Flows {
	t.Helper()
	return OpenFlowsWithTimeout(t, from, ip, n, flowTimeout)
}

// OpenFlowsWithTimeout is like OpenFlows, with a longer timeout for each response, which a busy proxy may need.
func OpenFlowsWithTimeout(t testing.TB, from *netns.Namespace, ip netip.Addr, n int, timeout time.Duration) *Flows {
	t.Helper()
	f := startFlows(Open(t, from, ip, n), timeout)
	t.Cleanup(f.Close)
	return f
}

// OpenFlowsDuringFault is like OpenFlowsWithTimeout, but stops at the first connection that it cannot open. It may be called from any
// goroutine. The caller must close the result.
func OpenFlowsDuringFault(ctx context.Context, from *netns.Namespace, ip netip.Addr, n int, timeout time.Duration) *Flows {
	conns, _ := dialMany(ctx, from, ip, n) // An outage for new connections is not a lost connection.
	return startFlows(conns, timeout)
}

func startFlows(conns []net.Conn, timeout time.Duration) *Flows {
	f := &Flows{stop: make(chan struct{}), lastSuccess: map[int]time.Time{}, count: len(conns), timeout: timeout}
	for i, conn := range conns {
		f.senders.Go(func() { f.sendUntilBroken(i, conn) })
	}
	return f
}

// Open opens n idle connections from a namespace to port 80 of an address. They are closed when the test ends.
func Open(t testing.TB, from *netns.Namespace, ip netip.Addr, n int) []net.Conn {
	t.Helper()
	conns, err := dialMany(t.Context(), from, ip, n)
	t.Cleanup(func() {
		for _, conn := range conns {
			_ = conn.Close()
		}
	})
	if err != nil {
		t.Fatalf("open connections: %v", err)
	}
	return conns
}

func dialMany(ctx context.Context, from *netns.Namespace, ip netip.Addr, n int) (conns []net.Conn, err error) {
	dialer := net.Dialer{Timeout: flowTimeout}
	err = from.Do(func() error {
		for range n {
			conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(ip, 80).String())
			if err != nil {
				return err
			}
			conns = append(conns, conn)
		}
		return nil
	})
	return conns, err
}

// CountResponding sends a request on each connection. It returns how many got a response, and the first error.
func CountResponding(conns []net.Conn) (int, string) {
	responding := 0
	firstError := ""
	for _, conn := range conns {
		if err := sendRequest(conn, flowTimeout); err == nil {
			responding++
		} else if firstError == "" {
			firstError = err.Error()
		}
	}
	return responding, firstError
}

// Close closes all connections. It may be called more than once.
func (f *Flows) Close() {
	f.mu.Lock()
	select {
	case <-f.stop:
	default:
		close(f.stop)
	}
	f.mu.Unlock()
	f.senders.Wait()
}

func (f *Flows) sendUntilBroken(i int, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	ticker := time.NewTicker(flowPause)
	defer ticker.Stop()
	for {
		began := time.Now()
		if err := sendRequest(conn, f.timeout); err != nil {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.failures = append(f.failures, err.Error())
			f.failedAt = append(f.failedAt, time.Now())
			f.lastSuccess[i] = time.Time{} // a broken connection must not also count as alive
			return
		}
		f.mu.Lock()
		f.lastSuccess[i] = began
		f.mu.Unlock()
		select {
		case <-f.stop:
			return
		case <-ticker.C:
		}
	}
}

// sendRequest sends one request and reads the response, which fits into one packet.
func sendRequest(conn net.Conn, timeout time.Duration) error {
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := conn.Write([]byte("GET / HTTP/1.1\r\nHost: lab.test\r\n\r\n")); err != nil {
		return err
	}
	var b [1024]byte
	n, err := conn.Read(b[:])
	if err == nil && !bytes.HasPrefix(b[:n], []byte(expectedStatusLine)) {
		err = fmt.Errorf("answered %q", b[:n])
	}
	return err
}

// Survivors waits until every connection has either broken or completed a request that began after since.
// It returns the number of working connections, and the error of the first broken connection.
func (f *Flows) Survivors(t testing.TB, since time.Time) (int, string) {
	t.Helper()
	for deadline := time.Now().Add(2 * f.timeout); ; sleepPollInterval() {
		f.mu.Lock()
		alive, dead := 0, len(f.failures)
		for _, at := range f.lastSuccess {
			if at.After(since) {
				alive++
			}
		}
		firstError := ""
		if dead > 0 {
			firstError = f.failures[0]
		}
		f.mu.Unlock()
		if alive+dead >= f.count {
			return alive, firstError
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d of %d connections live, %d are cut, and the others say nothing", alive, f.count, dead)
		}
	}
}

// Count returns how many connections were opened.
func (f *Flows) Count() int { return f.count }

// FailureTimes returns when the clients have noticed that their connections are broken.
func (f *Flows) FailureTimes() []time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.failedAt)
}
