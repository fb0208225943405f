package heartbeat

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"sync"
)

// Hosts exchange heartbeat packets over three channels: a TCP session, UDP, and Ethernet broadcasts. The wire format is the same on
// all of them. Sizes are in bytes, and integers are big-endian:
//
//	magic        4    "HGB1"
//	kind         1    the type of the packet
//	channel      1    the intended channel, so that a packet cannot be replayed on another channel
//	keyID        4    identifies the key that signed the packet
//	incarnation  8    the random ID of the sending process
//	counter      8    the sequence number
//	nonce        16   used by challenges and their responses
//	from         1+n  the sender's host name, preceded by its length
//	to           1+n  the recipient's host name, which may be empty
//	state        2+n  an opaque payload
//	HMAC         16   HMAC-SHA256 of all preceding bytes, truncated to 128 bits (RFC 2104 section 5)
//
// Trailing bytes are ignored, because Ethernet pads frames to 60 bytes.
const (
	magic      = "HGB1"
	fixedBytes = 4 + 1 + 1 + keyIDBytes + 8 + 8 + nonceBytes
	nonceBytes = 16
	keyIDBytes = 4
	codeBytes  = 16
	// MaxHost and MaxState are the maximum lengths of a host name and of the state, in bytes. The largest packet has 1,188 bytes, so with
	// its UDP and IPv6 headers it fits into the minimum IPv6 MTU of 1,280.
	MaxHost    = 63
	MaxState   = 1000
	maxPacket  = fixedBytes + 1 + MaxHost + 1 + MaxHost + 2 + MaxState + codeBytes
	minKey     = 16
	minimumLen = fixedBytes + 1 + 1 + 2 + codeBytes
)

type kind byte

const (
	beat      kind = 1 // a periodic sign of life, with the sender's state
	challenge kind = 2 // asks the recipient to prove that it is alive by echoing the nonce
	answer    kind = 3 // echoes the nonce of a challenge, and carries the state too
	farewell  kind = 4 // the sender is shutting down
)

type channel byte

const (
	overSession channel = 'S'
	overUDP     channel = 'U'
	overLink    channel = 'L'
)

type packet struct {
	kind        kind
	channel     channel
	incarnation uint64
	counter     uint64
	nonce       [nonceBytes]byte
	from, to    string
	state       []byte
}

// These are the reasons for rejecting a packet.
var (
	errMalformed  = errors.New("no packet of ours")
	errForeignKey = errors.New("made with a key that this host does not have")
	errForged     = errors.New("the authentication code is wrong")
	errChannel    = errors.New("made for another channel")
)

// key is an HMAC key, with the ID by which packets refer to it.
type key struct {
	id  [keyIDBytes]byte
	mu  *sync.Mutex // guards mac
	mac hash.Hash   // reused, because creating it costs more than signing a packet
}

// newKey creates a key. Its ID is the HMAC of a fixed string, so the ID reveals nothing about the secret.
func newKey(secret []byte) key {
	k := key{mu: new(sync.Mutex), mac: hmac.New(sha256.New, secret)}
	copy(k.id[:], k.code([]byte("headgate heartbeat key id")))
	return k
}

func (k key) code(b []byte) []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mac.Reset()
	k.mac.Write(b)
	return k.mac.Sum(nil)[:codeBytes]
}

// seal encodes and signs a packet. The caller ensures that from, to and state are within their length limits.
func (k key) seal(p packet) []byte {
	b := make([]byte, 0, fixedBytes+4+len(p.from)+len(p.to)+len(p.state)+codeBytes)
	b = append(b, magic...)
	b = append(b, byte(p.kind), byte(p.channel))
	b = append(b, k.id[:]...)
	b = binary.BigEndian.AppendUint64(b, p.incarnation)
	b = binary.BigEndian.AppendUint64(b, p.counter)
	b = append(b, p.nonce[:]...)
	b = append(b, byte(len(p.from)))
	b = append(b, p.from...)
	b = append(b, byte(len(p.to)))
	b = append(b, p.to...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(p.state)))
	b = append(b, p.state...)
	return append(b, k.code(b)...)
}

// keyring holds all keys that are accepted for incoming packets. The first key signs outgoing packets.
type keyring []key

func newKeyring(secrets [][]byte) (keyring, error) {
	if len(secrets) == 0 {
		return nil, errors.New("no key")
	}
	ring := make(keyring, 0, len(secrets))
	for i, secret := range secrets {
		if len(secret) < minKey {
			return nil, fmt.Errorf("key %d has %d bytes: it needs %d or more", i, len(secret), minKey)
		}
		ring = append(ring, newKey(secret))
	}
	return ring, nil
}

// open decodes and verifies a packet. With errUnknownKey, errForged and errWrongChannel it still returns the decoded packet, which is
// untrusted and may only be used to report the sender.
func (r keyring) open(b []byte, over channel) (packet, error) {
	p, id, signed, err := parse(b)
	if err != nil {
		return packet{}, err
	}
	for _, k := range r {
		if k.id != id {
			continue
		}
		switch {
		case !hmac.Equal(k.code(b[:signed]), b[signed:signed+codeBytes]):
			return p, errForged
		case p.channel != over:
			return p, errChannel
		}
		return p, nil
	}
	return p, errForeignKey
}

// parsePacket decodes a packet without verifying it. It also returns the key ID, and the number of bytes that the HMAC covers.
func parse(b []byte) (packet, [keyIDBytes]byte, int, error) {
	var p packet
	var id [keyIDBytes]byte
	if len(b) < minimumLen || string(b[:len(magic)]) != magic {
		return p, id, 0, errMalformed
	}
	at := len(magic)
	p.kind, p.channel = kind(b[at]), channel(b[at+1])
	at += 2
	at += copy(id[:], b[at:])
	p.incarnation = binary.BigEndian.Uint64(b[at:])
	p.counter = binary.BigEndian.Uint64(b[at+8:])
	at += 16
	at += copy(p.nonce[:], b[at:])
	var ok bool
	if p.from, at, ok = name(b, at); !ok || p.from == "" {
		return p, id, 0, errMalformed
	}
	if p.to, at, ok = name(b, at); !ok {
		return p, id, 0, errMalformed
	}
	if len(b) < at+2 {
		return p, id, 0, errMalformed
	}
	length := int(binary.BigEndian.Uint16(b[at:]))
	at += 2
	if length > MaxState || len(b) < at+length+codeBytes {
		return p, id, 0, errMalformed
	}
	p.state = append([]byte(nil), b[at:at+length]...)
	if p.kind < beat || p.kind > farewell {
		return p, id, 0, errMalformed
	}
	return p, id, at + length, nil
}

// readHostName reads a length-prefixed host name. It returns the name, the offset after it, and whether it is valid or empty.
func name(b []byte, at int) (string, int, bool) {
	if len(b) < at+1 {
		return "", at, false
	}
	end := at + 1 + int(b[at])
	if len(b) < end {
		return "", at, false
	}
	text := string(b[at+1 : end])
	return text, end, text == "" || validHost(text)
}

// validHost allows only short names of safe characters, because names from unverified packets appear in logs and status output.
func validHost(text string) bool {
	if text == "" || len(text) > MaxHost {
		return false
	}
	for _, c := range []byte(text) {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '.', c == '-', c == '_':
		default:
			return false
		}
	}
	return true
}
