package load

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
)

// Upgrade performs the client's part of a WebSocket handshake. Afterwards, a proxy only relays bytes, so these helpers send raw data
// without WebSocket frames.
func Upgrade(conn net.Conn, host string) error {
	_, err := fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n", host)
	if err != nil {
		return fmt.Errorf("ask for a WebSocket: %w", err)
	}
	// Discarding the buffered reader loses nothing, because the backend sends no data until the client does.
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return fmt.Errorf("ask for a WebSocket: %w", err)
	}
	if res.StatusCode != http.StatusSwitchingProtocols {
		return fmt.Errorf("ask for a WebSocket: %s", res.Status)
	}
	return nil
}

// AcceptUpgrade is the backend's side of Upgrade. The caller closes the connection.
func AcceptUpgrade(w http.ResponseWriter) (net.Conn, error) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, fmt.Errorf("accept a WebSocket: %w", err)
	}
	const response = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n" +
		"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n" // This value matches the key in Upgrade. HAProxy verifies it.
	if _, err := io.WriteString(conn, response); err != nil {
		return nil, errors.Join(fmt.Errorf("accept a WebSocket: %w", err), conn.Close())
	}
	return conn, nil
}

// Echo sends a message and checks that the backend echoes it. It only reads after writing, so the message must fit the socket buffers.
func Echo(conn net.Conn, message []byte) error {
	if _, err := conn.Write(message); err != nil {
		return fmt.Errorf("send a message: %w", err)
	}
	echoed := make([]byte, len(message))
	if _, err := io.ReadFull(conn, echoed); err != nil {
		return fmt.Errorf("receive a message: %w", err)
	}
	if !bytes.Equal(echoed, message) {
		return errors.New("the message came back changed")
	}
	return nil
}
