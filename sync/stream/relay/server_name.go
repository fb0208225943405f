package relay

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
)

// serverName has crypto/tls read the SNI of the ClientHello that b begins with.
func serverName(b []byte) (string, error) {
	var hello *tls.ClientHelloInfo
	config := &tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
		hello = h
		return nil, errors.ErrUnsupported // ends the handshake
	}}
	switch err := tls.Server(recording{from: bytes.NewReader(b)}, config).Handshake(); { //nolint:noctx // reads from memory
	case hello != nil:
		return hello.ServerName, nil
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "", errIncomplete
	}
	return "", errMalformed
}

// recording plays back what a client has sent, and discards the answer.
type recording struct {
	net.Conn
	from io.Reader
}

func (r recording) Read(b []byte) (int, error) { return r.from.Read(b) }
func (recording) Write(b []byte) (int, error)  { return len(b), nil }
