package luapush

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"headgate/internal/rawio"
	"headgate/internal/socket"
)

const (
	echoRequest  = "GET /v1/echo HTTP/1.1\r\nHost: control\r\n\r\n"
	echoAccepted = "HTTP/1.1 101 Echo\r\n\r\n"
)

// Echo is a long-lived health check connection to one nginx worker. The client sends one byte as a ping, and the worker sends it back.
// The worker closes the connection when it can no longer serve traffic, or after a second without a ping.
// Ping and AwaitReply may be called from two different goroutines.
type Echo struct {
	conn     net.Conn
	raw      rawio.Conn // wraps conn, with sends that never block
	accepted bool       // the worker has sent its 101 response
	reply    [1]byte
}

// Echo connects and sends the HTTP request, which counts as the first ping. It does not wait for the reply. The caller closes the result.
func (c *Client) Echo(ctx context.Context) (*Echo, error) {
	conn, err := socket.Dial(ctx, c.socket)
	if err != nil {
		return nil, wrapUnreachable(err)
	}
	raw, err := rawio.New(conn.(*net.UnixConn))
	if err == nil {
		err = raw.Send([]byte(echoRequest))
	}
	if err != nil {
		return nil, errors.Join(wrapUnreachable(err), conn.Close())
	}
	return &Echo{conn: conn, raw: raw}, nil
}

// Ping sends the next ping. Call it only after the previous reply has arrived. It never blocks.
func (e *Echo) Ping() error { return e.raw.Send([]byte{'?'}) }

// AwaitReply waits for the reply to the last ping. After an error, the connection is unusable.
func (e *Echo) AwaitReply() error {
	if e.accepted {
		_, err := e.raw.Read(e.reply[:])
		return err
	}
	// The reply to the first ping, which was the HTTP request, is the head of the response.
	head := make([]byte, len(echoAccepted))
	_, err := io.ReadFull(e.raw, head)
	switch {
	case err != nil:
		return wrapUnreachable(err)
	case string(head) != echoAccepted:
		return fmt.Errorf("GET /v1/echo: the proxy answered %q", firstLine(head))
	}
	e.accepted = true
	return nil
}

// Close makes a blocked AwaitReply return.
func (e *Echo) Close() { _ = e.conn.Close() }
