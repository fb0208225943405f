package socket

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"math"
	"net"
	"net/http"
)

// Transport is an http.RoundTripper that opens a connection for each request, and closes it with the body of the response. It works in
// the caller's goroutine. http.Transport starts three goroutines for such a request, and waking threads for them costs an otherwise idle
// process more than the request does.
//
// It sends the whole request before it reads the response, so it does not suit a call that streams in both directions.
type Transport func(context.Context) (net.Conn, error)

// RoundTrip implements http.RoundTripper.
func (dial Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	ctx := request.Context()
	conn, err := dial(ctx)
	if err != nil {
		if request.Body != nil {
			_ = request.Body.Close() // a RoundTripper must close it, even if it sends nothing
		}
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	body := &responseBody{conn: conn, request: request, stop: stop}
	response, err := exchange(conn, request)
	if err != nil {
		_ = body.Close()
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	body.content = response.Body
	response.Body = body
	return response, nil
}

// exchange sends the request, and reads the header of the response.
func exchange(conn net.Conn, request *http.Request) (*http.Response, error) {
	const bufferBytes = 1024 // enough for a header; most of a large body bypasses the buffer

	single := *request
	single.Close = true
	out := bufio.NewWriterSize(conn, bufferBytes)
	writeErr := single.Write(out)
	connErr := out.Flush() // a bufio.Writer repeats its first error
	if writeErr != nil && connErr == nil {
		return nil, writeErr // the request itself is at fault, and the server would wait for the rest
	}

	// A server may refuse a request and close the connection before it has read the body, so a response may follow a failed write.
	in := &io.LimitedReader{R: conn, N: http.DefaultMaxHeaderBytes}
	response, err := http.ReadResponse(bufio.NewReaderSize(in, bufferBytes), request)
	if err != nil {
		return nil, cmp.Or(connErr, err)
	}
	in.N = math.MaxInt64 // callers limit the body
	return response, nil
}

// responseBody owns the connection.
type responseBody struct {
	content io.Reader
	conn    net.Conn
	request *http.Request
	stop    func() bool // stops watching the context of the request
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.content.Read(p)
	if err != nil && err != io.EOF {
		err = cmp.Or(context.Cause(b.request.Context()), err)
	}
	return n, err
}

func (b *responseBody) Close() error {
	b.stop()
	return open(b.conn.Close())
}
