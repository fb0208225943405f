package healthcheck

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"headgate/gateway/model"
)

// These limits keep a faulty endpoint from using up the daemon's memory or time.
const (
	readBufferBytes = 4 << 10 // enough for a status line
	maxHeaderBytes  = 64 << 10
)

var (
	errTimeout     = errors.New("no answer in time")
	errRefused     = errors.New("connection refused")
	errClosed      = errors.New("the connection was closed before the answer")
	errNotHTTP     = errors.New("the answer is not HTTP/1")
	errTooLong     = errors.New("the response headers are too long")
	errNoResources = errors.New("this host lacks the resources to run the check") // a local shortage, which is not the endpoint's fault
	errShutdown    = errors.New("checks end")
)

// checkClient speaks HTTP by hand, because net/http would cost three times as much for such a small exchange.
type checkClient struct{ readers sync.Pool }

func newCheckClient() *checkClient {
	return &checkClient{sync.Pool{New: func() any { return bufio.NewReaderSize(nil, readBufferBytes) }}}
}

func (c *checkClient) check(ctx context.Context, address netip.AddrPort, p *policy) error {
	if p.Port != 0 {
		address = netip.AddrPortFrom(address.Addr(), p.Port)
	}
	deadline := time.Now().Add(p.Timeout)
	err := c.connectAndCheck(ctx, address, p, deadline)
	if err != nil && ctx.Err() != nil {
		return errShutdown
	}
	return err
}

func (c *checkClient) connectAndCheck(ctx context.Context, address netip.AddrPort, p *policy, deadline time.Time) error {
	dialer := net.Dialer{Deadline: deadline, KeepAlive: -1}
	anyLocalAddress := netip.AddrPort{}
	conn, err := dialer.DialTCP(ctx, "tcp", anyLocalAddress, address)
	if err != nil {
		return StableError(err)
	}
	defer func() {
		_ = conn.SetLinger(0) // close with a TCP reset, so that thousands of checks per minute leave no sockets in TIME_WAIT
		_ = conn.Close()
	}()
	if p.Protocol == model.ProtocolTCP {
		return nil
	}
	// On cancellation, a deadline in the past interrupts any blocked read or write.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := conn.SetDeadline(deadline); err != nil {
		return StableError(err)
	}
	if p.tls == nil {
		return c.exchange(conn, address, p)
	}
	secure := tls.Client(conn, p.tls)
	if err := secure.HandshakeContext(ctx); err != nil {
		return StableError(err)
	}
	return c.exchange(secure, address, p)
}

func (c *checkClient) exchange(conn io.ReadWriter, address netip.AddrPort, p *policy) error {
	if _, err := io.WriteString(conn, p.request(address)); err != nil {
		return StableError(err)
	}
	reader, _ := c.readers.Get().(*bufio.Reader)
	reader.Reset(conn)
	status, err := readStatus(reader)
	reader.Reset(nil) // so that the pooled reader does not keep the connection in memory
	c.readers.Put(reader)
	if err != nil {
		return StableError(err)
	}
	return p.checkStatus(status)
}

// ReadStatus returns the status of an HTTP/1 response, and reads only a limited number of bytes.
func ReadStatus(reader io.Reader) (int, error) {
	return readStatus(bufio.NewReaderSize(reader, readBufferBytes))
}

// readStatus skips 1xx responses (RFC 9110 section 15.2), except 101, which is final.
func readStatus(reader *bufio.Reader) (int, error) {
	bytesLeft := maxHeaderBytes
	for {
		line, err := readLine(reader, &bytesLeft)
		if err != nil {
			return 0, err
		}
		status, ok := parseStatusLine(line)
		if !ok {
			return 0, errNotHTTP
		}
		if err := skipHeaders(reader, &bytesLeft); err != nil {
			return 0, err
		}
		if status >= 200 || status == 101 {
			return status, nil
		}
	}
}

// skipHeaders reads header lines up to the empty line that ends them (RFC 9112 section 5).
func skipHeaders(reader *bufio.Reader, bytesLeft *int) error {
	for {
		line, err := readLine(reader, bytesLeft)
		if err != nil || len(line) == 0 {
			return err
		}
		isFolded := line[0] == ' ' || line[0] == '\t'
		hasName := bytes.IndexByte(line, ':') > 0
		if !isFolded && !hasName {
			return errNotHTTP
		}
	}
}

// readLine returns a line without its line ending, and subtracts its length from bytesLeft. A line that is longer than the buffer is
// consumed completely, but only its beginning is returned.
func readLine(reader *bufio.Reader, bytesLeft *int) ([]byte, error) {
	line, err := reader.ReadSlice('\n')
	*bytesLeft -= len(line)
	if errors.Is(err, bufio.ErrBufferFull) {
		line = bytes.Clone(line) // the next read overwrites the buffer
	}
	for errors.Is(err, bufio.ErrBufferFull) && *bytesLeft > 0 {
		var more []byte
		more, err = reader.ReadSlice('\n')
		*bytesLeft -= len(more)
	}
	if *bytesLeft < 0 || errors.Is(err, bufio.ErrBufferFull) {
		return nil, errTooLong
	}
	if err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(bytes.TrimSuffix(line, []byte("\n")), []byte("\r")), nil
}

// parseStatusLine reads "HTTP/1.1 200 OK" (RFC 9112 section 4); the reason and the space before it may be missing.
func parseStatusLine(line []byte) (int, bool) {
	version, afterVersion, _ := bytes.Cut(line, []byte(" "))
	statusText, _, _ := bytes.Cut(afterVersion, []byte(" "))
	minorVersion, isHTTP1 := bytes.CutPrefix(version, []byte("HTTP/1."))
	if !isHTTP1 || !consistsOfDigits(minorVersion, 1) || !consistsOfDigits(statusText, 3) {
		return 0, false
	}
	status, err := strconv.Atoi(string(statusText))
	return status, err == nil && status >= 100
}

func consistsOfDigits(text []byte, count int) bool {
	for _, c := range text {
		if c < '0' || c > '9' {
			return false
		}
	}
	return len(text) == count
}

func isTimeout(err error) bool {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	var timeoutErr interface{ Timeout() bool }
	return errors.As(err, &timeoutErr) && timeoutErr.Timeout()
}

// StableError converts a network error into an error without varying details, so that a repeated failure always has the same message.
func StableError(err error) error {
	switch {
	case isTimeout(err):
		return errTimeout
	case errors.Is(err, syscall.ECONNREFUSED):
		return errRefused
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return errClosed
	}
	for _, shortage := range []error{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM, syscall.EADDRNOTAVAIL} {
		if errors.Is(err, shortage) {
			return fmt.Errorf("%w: %w", errNoResources, shortage)
		}
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno // "no route to host", without addresses and ports that differ each time
	}
	return err
}
