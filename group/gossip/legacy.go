package gossip

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"
)

// This file implements the protocol with which edge hosts of release 0.3 and older exchange requests. It has no forward secrecy, so
// newer hosts use TLS with each other (docs/design/group.md). Each request has its own connection:
//
//	client: "HGK1"
//	server: 16 random bytes
//	client: frame{greeting, 16 random bytes, sealed request}
//	server: frame{greeting, sealed response}; the response is missing if the hosts have no common key
//
// A frame is a two-byte length followed by an envelope in JSON. Sealing is AES-256-GCM, with a key that HKDF derives from the shared
// secret and both random values. The greeting (host name, group name and key ID) is authenticated but not encrypted.
const (
	legacyMagic   = "HGK1"
	legacyLabel   = "gossip control" // the HKDF label of the key
	randomBytes   = 16
	maxFrameBytes = 60 << 10
	// tlsMarker lets two hosts that both support TLS switch to it. A client that does not know the server's release starts with the legacy
	// protocol. A server that supports TLS begins its 16 random bytes with the marker. A new client then disconnects and uses TLS, while an
	// old client takes the marker for random bytes.
	//
	// An attacker cannot force a downgrade by removing the marker: both sides derive the key from these bytes, so the exchange would fail.
	tlsMarker = "TLS3"
)

var errSupportsTLS = errors.New("the host supports TLS")

// envelope is the content of a frame. Only the client sets Random.
type envelope struct {
	Greeting greeting `json:"greeting"`
	Random   []byte   `json:"random,omitempty"`
	Sealed   []byte   `json:"sealed,omitempty"`
}

// The response is authenticated only if the error is nil and the greeting's Verdict is welcome.
func (c Caller) exchangeLegacy(ctx context.Context, address string, r request) (greeting, peerResponse, error) {
	dialer := net.Dialer{Timeout: controlTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return greeting{}, peerResponse{}, fmt.Errorf("connect: %w", err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	serverRandom, err := beginLegacy(conn)
	if err != nil {
		return greeting{}, peerResponse{}, err
	}

	sent := envelope{Greeting: c.greeting(), Random: newRandom()}
	encryption := newSealer(c.Secret, serverRandom, sent.Random)
	if sent.Sealed, err = encryption.seal(fromClient, sent.Greeting, r); err != nil {
		return greeting{}, peerResponse{}, err
	}
	if err := writeFrame(conn, sent); err != nil {
		return greeting{}, peerResponse{}, err
	}
	received, err := readFrame(conn)
	var response peerResponse
	if err == nil && received.Greeting.Verdict == welcome {
		err = encryption.open(fromServer, received, &response)
	}
	return received.Greeting, response, err
}

func beginLegacy(conn net.Conn) ([]byte, error) {
	if err := conn.SetDeadline(time.Now().Add(controlTimeout)); err != nil {
		return nil, fmt.Errorf("set a deadline: %w", err)
	}
	if _, err := io.WriteString(conn, legacyMagic); err != nil {
		return nil, fmt.Errorf("write: %w", err)
	}
	random := make([]byte, randomBytes)
	if _, err := io.ReadFull(conn, random); err != nil {
		return nil, fmt.Errorf("read the start of headgate's handshake: %w", err)
	}
	if bytes.HasPrefix(random, []byte(tlsMarker)) {
		return nil, errSupportsTLS
	}
	return random, nil
}

func newRandom() []byte {
	random := make([]byte, randomBytes)
	_, _ = rand.Read(random) // never fails (crypto/rand)
	return random
}

// The transport has already read legacyMagic.
func (g *Gossip) serveLegacy(conn net.Conn) {
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(controlTimeout)); err != nil {
		return
	}
	serverRandom := newRandom()
	copy(serverRandom, tlsMarker)
	if _, err := conn.Write(serverRandom); err != nil {
		return // the client has gone, and will try again
	}
	peer := hostOf(conn.RemoteAddr().String())
	received, err := readFrame(conn)
	if err == nil {
		err = writeFrame(conn, g.replyLegacy(peer, serverRandom, received))
	}
	if err != nil && !errors.Is(err, io.EOF) { // A client that supports TLS disconnects when it sees the marker.
		g.cfg.Log.Debug("a request in the legacy protocol failed", "peer", peer, "err", err)
	}
}

func (g *Gossip) replyLegacy(peer string, serverRandom []byte, received envelope) envelope {
	var encryption sealer
	var r request
	// The client knows a secret if its request can be decrypted with it. As a side effect, this sets `encryption`, and decrypts into r.
	clientKnowsSecret := func(secret Secret) bool {
		encryption = newSealer(secret, serverRandom, received.Random)
		if len(received.Random) != randomBytes {
			return false
		}
		err := encryption.open(fromClient, received, &r)
		return err == nil
	}
	serverGreeting := g.authenticate(peer, received.Greeting, clientKnowsSecret)
	if serverGreeting.Verdict != welcome {
		return envelope{Greeting: serverGreeting}
	}
	response := g.handleLegacy(peer, received.Greeting, r)
	sealed, _ := encryption.seal(fromServer, serverGreeting, response) // encoding a response cannot fail
	return envelope{Greeting: serverGreeting, Sealed: sealed}
}

// handleLegacy handles an authenticated request. A hello is accepted from every host. Other requests must come from a member that runs an
// old release, because all other members must use TLS.
func (g *Gossip) handleLegacy(peer string, client greeting, r request) peerResponse {
	g.mu.Lock()
	legacyMember := g.members[client.Host].LegacyProtocol
	g.mu.Unlock()
	if r.Op != opHello && !legacyMember {
		return peerResponse{Error: "it does not list this host as a member that needs the legacy protocol: see headgate gossip status there"}
	}
	if r.Op.isControl() {
		return g.handleControl(peer, client, r)
	}
	payload, err := g.handleQuery(Topic(r.Op), r.Payload)
	if errors.Is(err, ErrOlderRelease) {
		err = unknownOperation(r.Op)
	}
	if err != nil {
		return peerResponse{Error: err.Error()}
	}
	return peerResponse{Payload: payload}
}

func writeFrame(w io.Writer, e envelope) error {
	b, err := json.Marshal(e)
	if err != nil {
		return fmt.Errorf("encode: %w", err)
	}
	if len(b) > maxFrameBytes {
		return fmt.Errorf("a frame of %d bytes is too large", len(b))
	}
	frame := binary.BigEndian.AppendUint16(nil, uint16(len(b)))
	frame = append(frame, b...)
	if _, err := w.Write(frame); err != nil {
		return fmt.Errorf("write: %w", err)
	}
	return nil
}

func readFrame(r io.Reader) (envelope, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return envelope{}, fmt.Errorf("read: %w", err)
	}
	length := int(binary.BigEndian.Uint16(head[:]))
	if length > maxFrameBytes {
		return envelope{}, fmt.Errorf("a frame of %d bytes is too large", length)
	}
	b := make([]byte, length)
	if _, err := io.ReadFull(r, b); err != nil {
		return envelope{}, fmt.Errorf("read: %w", err)
	}
	return parseEnvelope(b)
}

func parseEnvelope(b []byte) (envelope, error) {
	var e envelope
	if err := json.Unmarshal(b, &e); err != nil {
		return envelope{}, errors.New("the data is not a headgate frame")
	}
	return e, e.Greeting.validate()
}

// sealer encrypts and decrypts the two messages of one exchange. Its fixed nonces are safe, because each exchange has its own key, and
// each direction has its own nonce and sends only one message.
type sealer struct{ aead cipher.AEAD }

// These are the two directions of a message. The direction is the first byte of the nonce.
const (
	fromClient byte = 1
	fromServer byte = 2
)

func newSealer(s Secret, serverRandom, clientRandom []byte) sealer {
	salt := slices.Concat(serverRandom, clientRandom)
	block, err := aes.NewCipher(s.derive(salt, legacyLabel))
	if err != nil {
		panic(err) // cannot happen, because the derived key has a valid length
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // cannot happen with AES
	}
	return sealer{aead}
}

func (s sealer) nonce(direction byte) []byte {
	nonce := make([]byte, s.aead.NonceSize())
	nonce[0] = direction
	return nonce
}

func (s sealer) seal(direction byte, sender greeting, content any) ([]byte, error) {
	plain, err := json.Marshal(content)
	if err != nil {
		return nil, fmt.Errorf("encode: %w", err)
	}
	additionalData, err := json.Marshal(sender)
	if err != nil {
		return nil, fmt.Errorf("encode: %w", err)
	}
	return s.aead.Seal(nil, s.nonce(direction), plain, additionalData), nil
}

func (s sealer) open(direction byte, e envelope, content any) error {
	additionalData, err := json.Marshal(e.Greeting)
	if err != nil {
		return fmt.Errorf("encode: %w", err)
	}
	plain, err := s.aead.Open(nil, s.nonce(direction), e.Sealed, additionalData)
	if err != nil {
		return errors.New("the encrypted message fails authentication")
	}
	if err := json.Unmarshal(plain, content); err != nil {
		return fmt.Errorf("decode: %w", err)
	}
	return nil
}
