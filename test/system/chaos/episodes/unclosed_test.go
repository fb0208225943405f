package episodes

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/vip/conntrack"
)

// In an unclosed session, only one side sends a FIN. Both then lose power, so the hosts never see the end of the connection.
const (
	podClosesPath    = "/pod-closes"
	clientClosesPath = "/client-closes"
	unclosedRate     = 20 // sessions per second
	// silenceDelay leaves time for the acknowledgment of the FIN.
	silenceDelay = time.Second
	// longestHalfClosedTimeout is the kernel's timeout for a FIN without an acknowledgment.
	longestHalfClosedTimeout = 120
)

func (l *lab) unclosedSession(number int) session {
	s := l.busySession(number)
	s.path = []string{podClosesPath, clientClosesPath}[number%2]
	return s
}

func isUnclosed(path string) bool { return path == podClosesPath || path == clientClosesPath }

// abandon ends one side of an unclosed session. closingPath is the path of the sessions in which this side sends the FIN.
func abandon(conn net.Conn, path, closingPath string) {
	if path == closingPath {
		_ = conn.(*net.TCPConn).CloseWrite() // A fault may have broken the connection.
	}
	time.Sleep(silenceDelay) // The delay is the test's input.
	_ = netns.Vanish(conn)
}

func answerAndAbandon(w http.ResponseWriter, path, answer string) {
	w.Header().Set("Content-Length", fmt.Sprint(len(answer)))
	_, _ = io.WriteString(w, answer)
	controller := http.NewResponseController(w)
	_ = controller.Flush() // The client notices a failure.
	if conn, _, err := controller.Hijack(); err == nil {
		abandon(conn, path, podClosesPath)
	}
}

// dialFromFixedPort meets the entry of the client's last connection, whose pod's address may belong to another application by now.
func (c *connection) dialFromFixedPort(ctx context.Context, address string) (conn net.Conn, err error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: c.fixedPort}}
	err = c.client.Do(func() (err error) { conn, err = dialer.DialContext(ctx, "tcp", address); return err })
	return conn, err
}

// checkHalfClosedEntries requires that no host keeps a half-closed connection for long, or these would use up the source ports.
func (l *lab) checkHalfClosedEntries() {
	for _, h := range l.hosts {
		product.Must(l.t, h.Namespace.Do(func() error {
			table, err := conntrack.Open()
			if err != nil {
				return err
			}
			defer table.Close()
			return table.List(conntrack.Mark, func(f conntrack.Flow) {
				if f.IsHalfClosed() && !f.ClientClosedFirst && f.TimeoutSeconds > longestHalfClosedTimeout {
					l.violate("%s keeps connections to %s for long after their pod has closed them", h.Name, f.Service)
				}
			})
		}))
	}
}
