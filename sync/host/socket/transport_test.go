package socket

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/sys/unix"
)

// postTo sends a body to a server that handles one connection.
func postTo(ctx context.Context, t *testing.T, body io.Reader, serve func(net.Conn)) (*http.Response, error) {
	t.Helper()
	listener, err := net.Listen("unix", "") // Linux chooses an abstract address
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	t.Cleanup(func() { <-ended }) // a connection that the client leaves open would hang here
	go func() {
		defer close(ended)
		defer listener.Close()
		if conn, err := listener.Accept(); err == nil {
			serve(conn)
			_ = conn.Close()
		}
	}()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://headgate/", body)
	if err != nil {
		t.Fatal(err)
	}
	return Client(listener.Addr().String(), 0).Do(request)
}

func readUntilClosed(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }

func TestTransportReturnsAResponseThatComesBeforeTheBodyIsSent(t *testing.T) {
	response, err := postTo(t.Context(), t, strings.NewReader(strings.Repeat("x", 8<<20)), func(conn net.Conn) {
		_, _ = io.WriteString(conn, "HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")
	})
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusRequestEntityTooLarge {
		t.Errorf("got %s, want 413", response.Status)
	}
}

func TestTransportReportsARequestBodyThatCannotBeRead(t *testing.T) {
	if _, err := postTo(t.Context(), t, iotest.ErrReader(unix.EIO), readUntilClosed); err == nil {
		t.Error("the request succeeded")
	}
}

// An nginx worker cannot exit while it has an open connection.
func TestTransportClosesTheConnectionOfACancelledRequest(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := postTo(ctx, t, nil, func(conn net.Conn) {
		cancel()
		readUntilClosed(conn)
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
}

func TestTransportEndsAStreamWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	response, err := postTo(ctx, t, nil, func(conn net.Conn) {
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
		readUntilClosed(conn)
	})
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	cancel()
	if _, err := io.ReadAll(response.Body); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
}
