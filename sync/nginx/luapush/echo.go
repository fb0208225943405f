package luapush

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"headgate/internal/rawio"
	"headgate/internal/socket"
)

// ErrNoEcho means that the proxy runs the Lua code of a release without GET /v1/echo.
var ErrNoEcho = errors.New("the proxy does not know GET /v1/echo")

const (
	echoRequest  = "GET /v1/echo HTTP/1.1\r\nHost: control\r\n\r\n"
	echoAccepted = "HTTP/1.1 101 Echo\r\n\r\n"
)

// Echo is a connection to one worker, which answers each question for as long as nothing has changed that keeps it from serving. It closes the
// connection otherwise, and after a second without a question. One goroutine may ask while another one awaits.
type Echo struct {
	conn     net.Conn
	raw      rawio.Conn
	accepted bool
	answer   [1]byte
}

// Echo connects and sends the first question. It waits for no worker. The caller closes the result.
func (c *Client) Echo(ctx context.Context) (*Echo, error) {
	conn, err := socket.Dial(ctx, c.socket)
	if err != nil {
		return nil, unreachable(err)
	}
	raw, err := rawio.New(conn.(*net.UnixConn)) //nolint:forcetypeassert // of network unix
	if err == nil {
		err = raw.Send([]byte(echoRequest))
	}
	if err != nil {
		return nil, errors.Join(unreachable(err), conn.Close())
	}
	return &Echo{conn: conn, raw: raw}, nil
}

// Ask sends the next question, after the previous one was answered. It never blocks.
func (e *Echo) Ask() error { return e.raw.Send([]byte{'?'}) }

// Await waits for the next answer. After an error, the connection is of no more use.
func (e *Echo) Await() error {
	if e.accepted {
		_, err := e.raw.Read(e.answer[:])
		return err
	}
	head := make([]byte, len(echoAccepted))
	_, err := io.ReadFull(e.raw, head)
	switch {
	case err != nil:
		return unreachable(err)
	case strings.HasPrefix(string(head), "HTTP/1.1 404 "):
		return ErrNoEcho
	case string(head) != echoAccepted:
		return fmt.Errorf("GET /v1/echo: the proxy answered %q", firstLine(head))
	}
	e.accepted = true
	return nil
}

// Close ends the connection, and with it Await.
func (e *Echo) Close() { _ = e.conn.Close() }
