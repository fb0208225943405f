package echo

import (
	"bufio"
	"crypto/sha1" // RFC 6455 asks for SHA-1; it protects nothing
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// acceptGUID is the fixed string that the WebSocket handshake appends to the client's key (RFC 6455 section 1.3).
const acceptGUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"

// The opcodes of RFC 6455 section 5.2 that matter here.
const (
	opClose = 0x8
	opPing  = 0x9
	opPong  = 0xA
)

// The first byte of a frame has flags and the opcode. The second byte has the flag "masked" and the length of the payload.
const (
	frameFlagsMask, opcodeMask = 0xF0, 0x0F
	maskedFlag, lengthMask     = 0x80, 0x7F
	// These two values of the length mean that the real length follows in the next 2 or 8 bytes.
	lengthIn2Bytes, lengthIn8Bytes = 126, 127
)

const maxPayloadBytes = 1 << 20

// idleTimeout closes a WebSocket that receives no frames. It is longer than any test keeps a WebSocket open.
const idleTimeout = 10 * time.Minute

var errInvalidFrame = errors.New("the client sent an invalid frame")

func computeAcceptKey(key string) string {
	sum := sha1.Sum([]byte(key + acceptGUID))
	return base64.StdEncoding.EncodeToString(sum[:])
}

func serveWebSocket(w http.ResponseWriter, r *http.Request) {
	key := r.Header.Get("Sec-WebSocket-Key")
	if key == "" {
		http.Error(w, "Sec-WebSocket-Key is missing", http.StatusBadRequest)
		return
	}
	conn, stream, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, "this connection cannot be upgraded", http.StatusHTTPVersionNotSupported)
		return
	}
	defer func() { _ = conn.Close() }()
	responseHead := "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nX-Echo-Name: " +
		w.Header().Get("X-Echo-Name") + "\r\nSec-WebSocket-Accept: " + computeAcceptKey(key) + "\r\n\r\n"
	if _, err := io.WriteString(conn, responseHead); err != nil {
		return
	}
	_ = echoFrames(conn, stream.Reader)
}

func echoFrames(conn net.Conn, from *bufio.Reader) error {
	for {
		if err := conn.SetDeadline(time.Now().Add(idleTimeout)); err != nil {
			return fmt.Errorf("set deadline: %w", err)
		}
		firstByte, payload, err := readFrame(from)
		if err != nil {
			return err
		}
		switch firstByte & opcodeMask {
		case opPing:
			firstByte = firstByte&frameFlagsMask | opPong
		case opPong:
			continue
		}
		if err := writeFrame(conn, firstByte, payload); err != nil {
			return err
		}
		if firstByte&opcodeMask == opClose {
			return nil
		}
	}
}

// readFrame reads and unmasks one client frame (RFC 6455 sections 5.2, 5.3). It returns the frame's first byte, which holds the FIN
// bit and the opcode, and the payload.
func readFrame(from io.Reader) (byte, []byte, error) {
	var frameHeader [2]byte
	if _, err := io.ReadFull(from, frameHeader[:]); err != nil {
		return 0, nil, fmt.Errorf("read frame: %w", err)
	}
	if frameHeader[1]&maskedFlag == 0 {
		return 0, nil, fmt.Errorf("%w: it is not masked", errInvalidFrame)
	}
	size := uint64(frameHeader[1] & lengthMask)
	lengthBytes := 0
	switch size {
	case lengthIn2Bytes:
		lengthBytes = 2
	case lengthIn8Bytes:
		lengthBytes = 8
	}
	if lengthBytes > 0 {
		var extendedLength [8]byte // A 2-byte length is read into the last two bytes.
		if _, err := io.ReadFull(from, extendedLength[8-lengthBytes:]); err != nil {
			return 0, nil, fmt.Errorf("read length of frame: %w", err)
		}
		size = binary.BigEndian.Uint64(extendedLength[:])
	}
	if size > maxPayloadBytes {
		return 0, nil, fmt.Errorf("%w: %d bytes", errInvalidFrame, size)
	}
	masked := make([]byte, 4+size) // a 4-byte masking key precedes the payload
	if _, err := io.ReadFull(from, masked); err != nil {
		return 0, nil, fmt.Errorf("read payload of frame: %w", err)
	}
	maskingKey, payload := masked[:4], masked[4:]
	for i := range payload {
		payload[i] ^= maskingKey[i%4]
	}
	return frameHeader[0], payload, nil
}

// writeFrame writes one server frame, which is never masked (RFC 6455 section 5.1).
func writeFrame(to io.Writer, firstByte byte, payload []byte) error {
	frame := []byte{firstByte}
	switch n := len(payload); {
	case n < lengthIn2Bytes:
		frame = append(frame, byte(n))
	case n <= 0xFFFF:
		frame = binary.BigEndian.AppendUint16(append(frame, lengthIn2Bytes), uint16(n))
	default:
		frame = binary.BigEndian.AppendUint64(append(frame, lengthIn8Bytes), uint64(n))
	}
	if _, err := to.Write(append(frame, payload...)); err != nil {
		return fmt.Errorf("write frame: %w", err)
	}
	return nil
}
