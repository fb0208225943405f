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
	// dropsOfAFullProxy is how many connections in a row must be dropped before the proxy counts as full. A proxy that is just
	// being killed also drops one, but then it refuses the next.
	dropsOfAFullProxy = 3
	// fullPause is the time between further tries. Each may reach another worker, or find that a client has left.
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
	answered atomic.Bool

	writing sync.Mutex
	wrote   bool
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
		c.writing.Lock() // a write that is under way fails too, and must be taken into account
		defer c.writing.Unlock()
		c.noteError(err)
	}
	return n, err
}

// noteError needs the lock c.writing.
func (c *watchedConn) noteError(err error) {
	unread := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || errors.Is(err, io.EOF) && !c.wrote
	if unread && !c.answered.Load() {
		c.dropped.Store(true)
	}
}
