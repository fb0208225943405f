package relaytls

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// A connection begins with a small buffer for each direction, and gets a large one when it fills that.
	smallBuffer, largeBuffer = 2 << 10, 32 << 10
	// orphanTimeout is how long a receiver may stall once the stream process has closed the connection, and counts it no more.
	orphanTimeout = time.Minute
)

// tunnel is one connection. As a net.Conn, it is what crypto/tls reads and writes.
type tunnel struct {
	*net.TCPConn
	plain   *net.UnixConn
	preface []byte
	config  config
}

func (t *tunnel) run(ctx context.Context) {
	var decrypting sync.WaitGroup
	defer decrypting.Wait()
	defer t.end()
	defer context.AfterFunc(ctx, t.end)()
	secure, err := t.handshake(ctx)
	if err != nil {
		_, _ = io.WriteString(t.plain, err.Error())
		return
	}
	if _, err := t.plain.Write([]byte{Established}); err != nil {
		return
	}
	decrypting.Go(func() {
		if readErr := pass(t.plain, secure); readErr != nil {
			t.end()
		}
		_ = t.plain.CloseWrite()
	})
	_ = pass(secure, t.plain)
	// Each direction ends by itself (half-close). These fail only if the other end has gone.
	_, _, _ = t.plain.CloseRead(), secure.CloseWrite(), t.CloseWrite()
	if raw, err := t.plain.SyscallConn(); err == nil {
		_ = raw.Read(hungUp) // waits for it
	}
}

func (t *tunnel) end() { _, _ = t.Close(), t.plain.Close() }

func (t *tunnel) handshake(ctx context.Context) (*tls.Conn, error) {
	if t.config.err != nil {
		return nil, t.config.err
	}
	wrap := tls.Server
	if t.config.client {
		if _, err := t.Write(t.preface); err != nil {
			return nil, err
		}
		wrap = tls.Client
		t.preface = nil
	}
	ctx, cancel := context.WithTimeout(ctx, HandshakeTimeout)
	defer cancel()
	secure := wrap(t, t.config.tls)
	return secure, secure.HandshakeContext(ctx)
}

// pass copies until either side ends, and returns the error of a failed read.
func pass(to io.Writer, from io.Reader) error {
	for buffer := make([]byte, smallBuffer); ; {
		n, err := from.Read(buffer)
		written := 0
		if n > 0 {
			written, _ = to.Write(buffer[:n])
		}
		switch {
		case written < n, errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case n == len(buffer) && n < largeBuffer:
			buffer = make([]byte, largeBuffer)
		}
	}
}

// hungUp reports whether both directions of a socket have ended.
func hungUp(fd uintptr) bool {
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, 0)
		if !errors.Is(err, unix.EINTR) {
			return n > 0
		}
	}
}

func (t *tunnel) orphaned() bool {
	gone := true
	if raw, err := t.plain.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { gone = hungUp(fd) }) // fails if it is closed
	}
	return gone
}

func (t *tunnel) Read(b []byte) (int, error) {
	if len(t.preface) == 0 {
		t.preface = nil
		return t.TCPConn.Read(b)
	}
	n := copy(b, t.preface)
	t.preface = t.preface[n:]
	return n, nil
}

func (t *tunnel) Write(b []byte) (int, error) {
	for written := 0; ; {
		_ = t.SetWriteDeadline(time.Now().Add(orphanTimeout)) // the write fails as well
		n, err := t.TCPConn.Write(b[written:])
		if written += n; !errors.Is(err, os.ErrDeadlineExceeded) || t.orphaned() {
			return written, err
		}
	}
}
