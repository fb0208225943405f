package viplab

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
)

// Attempt is one new TCP connection with one request.
type Attempt struct {
	Began, Ended time.Time
	Error        string // "" if the request succeeded
}

// Client measures how long a virtual IP address is unreachable during a failover. It starts a new attempt at a fixed interval,
// without waiting for earlier attempts, until the test ends.
//
// Like most clients, it lets the server close first. The TIME_WAIT state is then on the server, and the client can reuse its port.
type Client struct {
	serverAddress   unix.Sockaddr
	domain          int
	interval        time.Duration
	totalTimeout    time.Duration // for one attempt
	stopNewAttempts chan struct{}
	abortAttempts   chan struct{}
	ended           chan struct{} // closed when run has returned

	mu            sync.Mutex // guards what follows
	attempts      []Attempt
	completeUntil time.Time // all attempts that began before this time have ended
	failure       error     // an error of the client itself, not of an attempt

	// Only the goroutine that calls run uses these fields.
	epoll      int
	open       map[int]*connection // by file descriptor
	inProgress []*connection       // the connections whose result is not known yet, the oldest first
}

type connection struct {
	fd             int
	began          time.Time
	requestSent    bool
	resultRecorded bool // the result has been recorded; the socket may still be open
}

const (
	noAnswer     = "no answer"     // the client has connected, but got no response
	noConnection = "no connection" // the TCP handshake did not complete
)

const defaultAttemptTimeout = 300 * time.Millisecond

// handshakeTimeout is how long the TCP handshake may take. Tests cannot change it.
const handshakeTimeout = defaultAttemptTimeout

// The lab's proxies have no routes, so a 404 counts as success.
const (
	request            = "GET / HTTP/1.1\r\nHost: lab.test\r\nConnection: close\r\n\r\n"
	expectedStatusLine = "HTTP/1.1 404"
)

// NewClient starts sending a request from the namespace to port 80 of ip at every interval.
func NewClient(t testing.TB, n *netns.Namespace, ip netip.Addr, interval time.Duration) *Client {
	t.Helper()
	return NewClientWithTimeout(t, n, ip, interval, defaultAttemptTimeout)
}

// NewClientWithTimeout is like NewClient, with a longer timeout for the response, which a busy proxy may need. The connect timeout stays
// short, because the kernel completes a handshake even under load. A lost SYN is retransmitted only after a second, so it always
// counts as a failed attempt.
func NewClientWithTimeout(t testing.TB, n *netns.Namespace, ip netip.Addr, interval, timeout time.Duration) *Client {
	t.Helper()
	const port = 80
	c := &Client{
		interval: interval, totalTimeout: timeout,
		stopNewAttempts: make(chan struct{}), abortAttempts: make(chan struct{}), ended: make(chan struct{}),
		open: map[int]*connection{},
	}
	if ip.Is4() {
		c.domain = unix.AF_INET
		c.serverAddress = &unix.SockaddrInet4{Port: port, Addr: ip.As4()}
	} else {
		c.domain = unix.AF_INET6
		c.serverAddress = &unix.SockaddrInet6{Port: port, Addr: ip.As16()}
	}
	go func() {
		defer close(c.ended)
		if err := n.Do(c.run); err != nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.failure = err
		}
	}()
	t.Cleanup(func() {
		close(c.abortAttempts)
		<-c.ended
	})
	return c
}

// TakeAttempts returns and forgets all attempts that have ended since its last call, in the order in which they ended.
func (c *Client) TakeAttempts(t testing.TB) []Attempt {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure != nil {
		t.Fatalf("the client: %v", c.failure)
	}
	all := c.attempts
	c.attempts = nil
	return all
}

// AwaitInFlight waits until the attempts that are in progress at the time of the call have ended. New attempts keep starting.
func (c *Client) AwaitInFlight(t testing.TB) {
	t.Helper()
	now := time.Now()
	netns.Eventually(t, c.totalTimeout+WaitTimeout, "the attempts under way end", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.completeUntil.After(now) || c.failure != nil
	})
}

// Finish stops starting attempts, waits for the attempts in progress, and returns all attempts that were not yet collected.
func (c *Client) Finish(t testing.TB) []Attempt {
	t.Helper()
	close(c.stopNewAttempts)
	<-c.ended
	return c.TakeAttempts(t)
}

// MaxAttemptTime is the longest that an attempt of NewClient can take, with a margin. After that time, its result has been recorded.
const MaxAttemptTime = defaultAttemptTimeout + 50*time.Millisecond

// run is the event loop. It handles all connections on the one thread that has entered the client's network namespace.
func (c *Client) run() error {
	var err error
	c.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return fmt.Errorf("epoll: %w", err)
	}
	defer func() {
		for fd := range c.open {
			_ = unix.Close(fd)
		}
		_ = unix.Close(c.epoll)
	}()
	events := make([]unix.EpollEvent, 64)
	finishing := false
	nextAttemptAt := time.Now()
	for {
		select {
		case <-c.abortAttempts:
			return nil
		case <-c.stopNewAttempts:
			finishing = true
			if len(c.inProgress) == 0 {
				return nil
			}
		default:
		}
		now := time.Now()
		if isDue := !now.Before(nextAttemptAt); isDue && !finishing {
			if err := c.startAttempt(now); err != nil {
				return err
			}
			nextAttemptAt = nextAttemptAt.Add(c.interval)
			if now.Sub(nextAttemptAt) > defaultAttemptTimeout { // this thread was stalled; skip the missed attempts
				nextAttemptAt = now
			}
		}
		n, err := unix.EpollWait(c.epoll, events, epollTimeout(nextAttemptAt))
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("epoll: %w", err)
		}
		for _, e := range events[:max(n, 0)] { // n is -1 after EINTR
			if conn := c.open[int(e.Fd)]; conn != nil {
				c.handleEvent(conn)
			}
		}
		c.expireAttempts()
	}
}

func epollTimeout(nextAttemptAt time.Time) int {
	if left := time.Until(nextAttemptAt); left > 0 {
		return max(1, int(left.Milliseconds()))
	}
	return 0
}

func (c *Client) startAttempt(now time.Time) error {
	fd, err := unix.Socket(c.domain, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("socket: %w", err)
	}
	conn := &connection{fd: fd, began: now}
	c.open[fd] = conn
	c.inProgress = append(c.inProgress, conn)
	if err := unix.Connect(fd, c.serverAddress); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		c.abort(conn, err.Error())
		return nil
	}
	event := unix.EpollEvent{Events: unix.EPOLLOUT, Fd: int32(fd)}
	if err := unix.EpollCtl(c.epoll, unix.EPOLL_CTL_ADD, fd, &event); err != nil {
		return fmt.Errorf("epoll: %w", err)
	}
	return nil
}

// The first event means that connecting has succeeded or failed. Later events mean that there is something to read.
func (c *Client) handleEvent(conn *connection) {
	if !conn.requestSent {
		c.send(conn)
		return
	}
	var b [256]byte
	n, err := unix.Read(conn.fd, b[:])
	if errors.Is(err, unix.EAGAIN) {
		return // nothing to read yet
	}
	if conn.resultRecorded {
		// The status line has already arrived. Discard the rest of the response, and close the socket once the server has closed its side.
		if n == 0 || err != nil {
			delete(c.open, conn.fd)
			_ = unix.Close(conn.fd)
		}
		return
	}
	switch {
	case err != nil:
		c.abort(conn, "read: "+err.Error())
	case bytes.HasPrefix(b[:n], []byte(expectedStatusLine)):
		c.recordAttempt(conn, "")
	default:
		line, _, _ := bytes.Cut(b[:n], []byte("\r\n"))
		c.abort(conn, fmt.Sprintf("answered %q", line))
	}
}

func (c *Client) send(conn *connection) {
	if code, err := unix.GetsockoptInt(conn.fd, unix.SOL_SOCKET, unix.SO_ERROR); err != nil || code != 0 {
		c.abort(conn, "connect: "+unix.Errno(code).Error())
		return
	}
	if _, err := unix.Write(conn.fd, []byte(request)); err != nil {
		c.abort(conn, "write: "+err.Error())
		return
	}
	conn.requestSent = true
	event := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(conn.fd)}
	if err := unix.EpollCtl(c.epoll, unix.EPOLL_CTL_MOD, conn.fd, &event); err != nil {
		c.abort(conn, "epoll: "+err.Error())
	}
}

func (c *Client) expireAttempts() {
	now := time.Now()
	for _, conn := range c.inProgress {
		age := now.Sub(conn.began)
		if conn.resultRecorded || age < handshakeTimeout {
			continue
		}
		if !conn.connected() {
			c.abort(conn, noConnection)
		} else if age >= c.totalTimeout {
			c.abort(conn, noAnswer)
		}
	}
	c.inProgress = slices.DeleteFunc(c.inProgress, func(conn *connection) bool { return conn.resultRecorded })
	completeUntil := now
	if len(c.inProgress) > 0 {
		completeUntil = c.inProgress[0].began
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.completeUntil = completeUntil
}

// connected reports whether the TCP handshake is complete. It asks the kernel, because a stalled thread may have missed the event.
func (conn *connection) connected() bool {
	if conn.requestSent {
		return true
	}
	_, err := unix.Getpeername(conn.fd)
	return err == nil
}

// abort resets a connection and records the failure. A reset leaves no TIME_WAIT, which would use up the client's ports.
func (c *Client) abort(conn *connection, errorText string) {
	delete(c.open, conn.fd)
	_ = unix.SetsockoptLinger(conn.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // cannot fail on a valid socket
	_ = unix.Close(conn.fd)
	c.recordAttempt(conn, errorText)
}

func (c *Client) recordAttempt(conn *connection, errorText string) {
	conn.resultRecorded = true
	c.mu.Lock()
	defer c.mu.Unlock()
	c.attempts = append(c.attempts, Attempt{Began: conn.began, Ended: time.Now(), Error: errorText})
}

// Damage summarizes the failures that a Client has seen.
type Damage struct {
	Attempts, Failed int
	// Refused counts the failed attempts that ended with an error instead of a timeout.
	Refused int
	// Outage is the time from the start of the first failed attempt until the first success after the last failure. It is 0 if nothing failed.
	// If the service never recovered, Outage runs to the end of the last attempt, and StillFailing is true.
	Outage       time.Duration
	StillFailing bool
	FirstError   string
}

func (d Damage) String() string {
	if d.Failed == 0 {
		return fmt.Sprintf("none of %d failed", d.Attempts)
	}
	return fmt.Sprintf("%d of %d failed in %s (%d with an error, the first with %q)",
		d.Failed, d.Attempts, d.Outage.Round(time.Millisecond), d.Refused, d.FirstError)
}

// Assess summarizes a list of attempts.
func Assess(attempts []Attempt) Damage {
	d := Damage{Attempts: len(attempts)}
	var firstFailure, lastFailure time.Time
	var end time.Time
	for _, a := range attempts {
		if a.Ended.After(end) {
			end = a.Ended
		}
		if a.Error == "" {
			continue
		}
		d.Failed++
		if a.Error != noAnswer && a.Error != noConnection {
			d.Refused++
		}
		if firstFailure.IsZero() || a.Began.Before(firstFailure) {
			firstFailure = a.Began
			d.FirstError = a.Error
		}
		if a.Began.After(lastFailure) {
			lastFailure = a.Began
		}
	}
	if d.Failed == 0 {
		return d
	}
	outageEnd := recoveryTime(attempts, lastFailure)
	d.StillFailing = outageEnd.IsZero()
	if d.StillFailing {
		outageEnd = end
	}
	d.Outage = outageEnd.Sub(firstFailure)
	return d
}

func recoveryTime(attempts []Attempt, lastFailure time.Time) time.Time {
	var recovered time.Time
	for _, a := range attempts {
		if a.Error != "" || !a.Began.After(lastFailure) {
			continue
		}
		if recovered.IsZero() || a.Ended.Before(recovered) {
			recovered = a.Ended
		}
	}
	return recovered
}
