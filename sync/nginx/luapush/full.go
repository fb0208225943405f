package luapush

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"headgate/internal/socket"
)

const (
	// dropsUntilFull is how many connections in a row nginx must close unread before it counts as "full", which means that it has no free
	// connection. A single drop proves nothing: an nginx that is being killed also drops one connection, but refuses the next.
	dropsOfAFullProxy = 3
	// fullRetryDelay is the delay between later attempts. A retry may reach another worker, or get a connection that a client has freed.
	fullPause = 20 * time.Millisecond
)

// droppedKey is the context key of an *atomic.Bool that is set if the proxy closes the request's connection unread.
type droppedKey struct{}

// retryWhileFull makes a request, and repeats it for as long as workers drop it. That is safe for every call, because no worker
// has read the request.
func (c *Client) retryWhileFull(ctx context.Context, req request) (answer, error) {
	full := func() (answer, error) { return answer{}, fmt.Errorf("%s %s: %w", req.method, req.path, ErrFull) }
	for try := 1; ; try++ {
		var dropped atomic.Bool
		a, err := c.once(context.WithValue(ctx, droppedKey{}, &dropped), req)
		switch {
		case err == nil:
			return a, nil
		case try > dropsOfAFullProxy && ctx.Err() != nil:
			return full()
		case !dropped.Load():
			return a, err
		case try < dropsOfAFullProxy:
			continue
		case c.failFastWhenFull:
			return full()
		}
		select {
		case <-ctx.Done():
			return full()
		case <-time.After(fullPause):
		}
	}
}

func dialWatched(ctx context.Context, path string) (net.Conn, error) {
	conn, err := socket.Dial(ctx, path)
	if dropped, ok := ctx.Value(droppedKey{}).(*atomic.Bool); ok && err == nil {
		return &watchedConn{Conn: conn, dropped: dropped}, nil
	}
	return conn, err
}

// watchedConn notices when the other end of a unix socket closes it without reading the request. A worker that crashes while it
// handles a request looks different: it has read everything, so the connection ends with a plain EOF.
type watchedConn struct {
	net.Conn
	dropped  *atomic.Bool
	answered atomic.Bool // at least one byte of the response has arrived

	writing sync.Mutex
	wrote   bool // at least one byte of the request was written; guarded by writeMu
}

func (c *watchedConn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	n, err := c.Conn.Write(p)
	c.wrote = c.wrote || n > 0
	c.noteError(err)
	return n, err
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.answered.Store(true)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		c.writing.Lock() // wait for a concurrent Write, so that its result is recorded first
		defer c.writing.Unlock()
		c.noteError(err)
	}
	return n, err
}

// recordIfDropped sets c.dropped if err shows that the request was never read. The caller must hold c.writeMu.
func (c *watchedConn) noteError(err error) {
	unread := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || errors.Is(err, io.EOF) && !c.wrote
	if unread && !c.answered.Load() {
		c.dropped.Store(true)
	}
}
