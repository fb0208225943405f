package episodes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// A session is a connection that sends a request every second for a few seconds. Unlike the other clients, it never connects again.
const (
	requestsPerSession = 4
	sessionTimeout     = 10 * time.Second // for each request; it allows for a short fault and TCP's backoff after it
	// These are the sessions per second.
	busyRate, proxyRate = 200, 10
)

const (
	busyApp = "busy"
	// clientNetwork has the addresses of the busy Service's clients, with ARP. Their ports collide, so NAT has to change some.
	clientNetwork = "198.18.0.0/24"
	clientCount   = 250
)

func (l *lab) busyAddress() netip.AddrPort { return netip.AddrPortFrom(l.shared(busyNumber)[0], 7000) }

type session struct {
	request
	from                netip.Addr // zero lets the kernel choose
	app                 string     // that must answer
	dialed, established time.Time
	err                 error
}

var errOtherApplication = errors.New("the wrong application has answered")

func (l *lab) busySession(number int) session {
	s := session{request: request{address: l.busyAddress(), site: "web", namespace: steady, path: "/"}, app: steady + "/" + busyApp}
	if !l.usesBGP {
		ip := netip.MustParsePrefix(clientNetwork).Addr().As4()
		ip[3] = byte(1 + number%clientCount)
		s.from = netip.AddrFrom4(ip)
	}
	return s
}

func (l *lab) proxySession(number int) session {
	address := netip.AddrPortFrom(l.shared(publicVIPNumber)[0], []uint16{80, 443}[number%2])
	return session{request: request{address: address, site: "web", namespace: steady, path: "/"}, app: steady + "/shop"}
}

// startSessions lets the sessions that have begun run to their end after ctx has ended.
func (l *lab) startSessions(ctx context.Context, c *clients) {
	start := func(rate time.Duration, next func(number int) session) {
		c.running.Go(func() {
			ticker := time.NewTicker(time.Second / rate)
			defer ticker.Stop()
			for number := 0; ctx.Err() == nil; number++ {
				c.running.Go(func() {
					s := next(number)
					s.err = l.runSession(context.WithoutCancel(ctx), &s, requestsPerSession)
					c.mu.Lock()
					defer c.mu.Unlock()
					c.sessions = append(c.sessions, s)
				})
				<-ticker.C
			}
		})
	}
	start(busyRate, l.busySession)
	start(proxyRate, l.proxySession)
	start(unclosedRate, l.unclosedSession)
}

func (l *lab) runSession(ctx context.Context, s *session, requests int) (err error) {
	c := connection{timeout: sessionTimeout}
	if c.conn, err = l.connect(s); err != nil {
		return err
	}
	defer c.close()
	if isUnclosed(s.path) {
		requests = 1
		defer abandon(c.conn, s.path, clientClosesPath)
	}
	if s.usesTLS() {
		c.conn = withTLS(c.conn, s.request)
	}
	for i := range requests {
		if i > 0 {
			time.Sleep(time.Second) // The session's length is the test's input.
		}
		status, body, err := c.exchange(ctx, s.request)
		switch {
		case err != nil:
			return fmt.Errorf("request %d: %w", i+1, err)
		case status != http.StatusOK:
			return fmt.Errorf("request %d: status %d", i+1, status)
		case body != s.app && body != s.app+retiredMark:
			return fmt.Errorf("%w: %s", errOtherApplication, body)
		}
	}
	return nil
}

// connect waits outside the client's namespace. Inside, each of the thousands of handshakes that an outage delays would hold a thread.
func (l *lab) connect(s *session) (net.Conn, error) {
	var fd int
	err := l.network.Client.Do(func() (err error) {
		fd, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return nil, err
	}
	socket := os.NewFile(uintptr(fd), "session")
	defer func() { _ = socket.Close() }()
	if s.from.IsValid() {
		if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: s.from.As4()}); err != nil {
			return nil, err
		}
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	s.dialed = time.Now()
	_ = socket.SetDeadline(s.dialed.Add(sessionTimeout)) // The socket is open and pollable.
	var connectErr error
	err = raw.Write(func(uintptr) (isDone bool) {
		connectErr = unix.Connect(fd, &unix.SockaddrInet4{Addr: s.address.Addr().As4(), Port: int(s.address.Port())})
		return !errors.Is(connectErr, unix.EINPROGRESS) && !errors.Is(connectErr, unix.EALREADY)
	})
	if err := errors.Join(err, connectErr); err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	s.established = time.Now()
	return net.FileConn(socket)
}

// fillTimeWait gives the owner the closed connections that a minute at busyRate leaves behind. The addresses may meanwhile return to a
// host that the previous episode has restarted.
func (l *lab) fillTimeWait() {
	began := time.Now()
	var opened atomic.Int32
	var openers sync.WaitGroup
	latest := make([]session, 8) // of each opener, which stops at its first failure
	for i := range latest {
		openers.Go(func() {
			for number := opened.Add(1); number <= 60*busyRate && latest[i].err == nil; number = opened.Add(1) {
				latest[i] = l.busySession(int(number))
				latest[i].err = l.runSession(l.interrupted, &latest[i], 1)
			}
		})
	}
	openers.Wait()
	if lost := l.countLost(latest, began); lost > 0 {
		l.t.Fatalf("%d connections have failed before the fault; see %s", lost, l.saveEvidence(nil))
	}
}

func (l *lab) judgeApplications(sessions []session) {
	for _, s := range sessions {
		if errors.Is(s.err, errOtherApplication) {
			l.violate("a session to %s: %v", s.address, s.err)
		}
	}
}
