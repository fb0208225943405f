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
//	sequence     8    the sequence number
//	nonce        16   used by challenges and their responses
//	from         1+n  the sender's host name, preceded by its length
//	to           1+n  the recipient's host name, which may be empty
//	state        2+n  an opaque payload
//	HMAC         16   HMAC-SHA256 of all preceding bytes, truncated to 128 bits (RFC 2104 section 5)
//
// Trailing bytes are ignored, because Ethernet pads frames to 60 bytes.
const (
	magic      = "HGB1"
	fixedBytes = 4 + 1 + 1 + keyIDBytes + 8 + 8 + nonceBytes // from magic to nonce
	nonceBytes = 16
	keyIDBytes = 4
	hmacBytes  = 16
	// MaxHost and MaxState are the maximum lengths of a host name and of the state, in bytes. The largest packet has 1,188 bytes, so with
	// its UDP and IPv6 headers it fits into the minimum IPv6 MTU of 1,280.
	MaxHost           = 63
	MaxState          = 1000
	lengthPrefixBytes = 1 + 1 + 2                                  // of from, to and state
	minPacketBytes    = fixedBytes + lengthPrefixBytes + hmacBytes // with empty names and no state
	maxPacketBytes    = minPacketBytes + 2*MaxHost + MaxState
	minKeyBytes       = 16
)

type packetKind byte

const (
	kindHeartbeat packetKind = 1 // a periodic sign of life, with the sender's state
	kindChallenge packetKind = 2 // asks the recipient to prove that it is alive by echoing the nonce
	kindResponse  packetKind = 3 // echoes the nonce of a challenge, and carries the state too
	kindFarewell  packetKind = 4 // the sender is shutting down
)

// channelCode is the code by which a packet names the channel that it was signed for.
type channelCode byte

const (
	overSession channelCode = 'S'
	overUDP     channelCode = 'U'
	overLink    channelCode = 'L' // Ethernet broadcasts
)

type packet struct {
	kind        packetKind
	channel     channelCode
	incarnation uint64
	sequence    uint64
	nonce       [nonceBytes]byte
	from, to    string
	state       []byte
}

var (
	errMalformed    = errors.New("not a headgate packet")
	errUnknownKey   = errors.New("made with a key that this host does not have")
	errForged       = errors.New("the authentication code is wrong")
	errWrongChannel = errors.New("made for another channel")
)

type signingKey struct {
	id  [keyIDBytes]byte
	mu  *sync.Mutex // guards mac
	mac hash.Hash   // reused, because creating it costs more than signing a packet
}

// A key's ID is the HMAC of a fixed string, so it reveals nothing about the secret.
func newKey(secret []byte) signingKey {
	k := signingKey{mu: new(sync.Mutex), mac: hmac.New(sha256.New, secret)}
	copy(k.id[:], k.sign([]byte("headgate heartbeat key id")))
	return k
}

func (k signingKey) sign(b []byte) []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mac.Reset()
	k.mac.Write(b)
	return k.mac.Sum(nil)[:hmacBytes]
}

// The caller ensures that from, to and state are within their length limits.
func (k signingKey) seal(p packet) []byte {
	b := make([]byte, 0, minPacketBytes+len(p.from)+len(p.to)+len(p.state))
	b = append(b, magic...)
	b = append(b, byte(p.kind), byte(p.channel))
	b = append(b, k.id[:]...)
	b = binary.BigEndian.AppendUint64(b, p.incarnation)
	b = binary.BigEndian.AppendUint64(b, p.sequence)
	b = append(b, p.nonce[:]...)
	b = append(b, byte(len(p.from)))
	b = append(b, p.from...)
	b = append(b, byte(len(p.to)))
	b = append(b, p.to...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(p.state)))
	b = append(b, p.state...)
	return append(b, k.sign(b)...)
}

// keyring holds all keys that are accepted for incoming packets. The first key signs outgoing packets.
type keyring []signingKey

func newKeyring(secrets [][]byte) (keyring, error) {
	if len(secrets) == 0 {
		return nil, errors.New("no key")
	}
	ring := make(keyring, 0, len(secrets))
	for i, secret := range secrets {
		if len(secret) < minKeyBytes {
			return nil, fmt.Errorf("key %d has %d bytes: it needs %d or more", i, len(secret), minKeyBytes)
		}
		ring = append(ring, newKey(secret))
	}
	return ring, nil
}

// open decodes and verifies a packet. With errUnknownKey, errForged and errWrongChannel it still returns the decoded packet, which is
// untrusted and may only be used to report the sender.
func (ring keyring) open(b []byte, receivedOn channelCode) (packet, error) {
	p, keyID, signedLen, err := parsePacket(b)
	if err != nil {
		return packet{}, err
	}
	for _, k := range ring {
		if k.id != keyID {
			continue
		}
		receivedHMAC := b[signedLen : signedLen+hmacBytes]
		switch {
		case !hmac.Equal(k.sign(b[:signedLen]), receivedHMAC):
			return p, errForged
		case p.channel != receivedOn:
			return p, errWrongChannel
		}
		return p, nil
	}
	return p, errUnknownKey
}

// parsePacket does not verify the packet. signedLen is the number of bytes that the HMAC covers.
func parsePacket(b []byte) (p packet, keyID [keyIDBytes]byte, signedLen int, err error) {
	if len(b) < minPacketBytes || string(b[:len(magic)]) != magic {
		return p, keyID, 0, errMalformed
	}
	// The fields up to the nonce have a fixed size, so the length check above covers them.
	offset := len(magic)
	p.kind = packetKind(b[offset])
	p.channel = channelCode(b[offset+1])
	offset += 2
	offset += copy(keyID[:], b[offset:])
	p.incarnation = binary.BigEndian.Uint64(b[offset:])
	offset += 8
	p.sequence = binary.BigEndian.Uint64(b[offset:])
	offset += 8
	offset += copy(p.nonce[:], b[offset:])
	var ok bool
	p.from, offset, ok = readHostName(b, offset)
	if !ok || p.from == "" {
		return p, keyID, 0, errMalformed
	}
	p.to, offset, ok = readHostName(b, offset)
	if !ok {
		return p, keyID, 0, errMalformed
	}
	if len(b) < offset+2 {
		return p, keyID, 0, errMalformed
	}
	stateLen := int(binary.BigEndian.Uint16(b[offset:]))
	offset += 2
	if stateLen > MaxState || len(b) < offset+stateLen+hmacBytes {
		return p, keyID, 0, errMalformed
	}
	p.state = append([]byte(nil), b[offset:offset+stateLen]...)
	if p.kind < kindHeartbeat || p.kind > kindFarewell {
		return p, keyID, 0, errMalformed
	}
	return p, keyID, offset + stateLen, nil
}

// readHostName accepts an empty name.
func readHostName(b []byte, offset int) (string, int, bool) {
	if len(b) < offset+1 {
		return "", offset, false
	}
	end := offset + 1 + int(b[offset])
	if len(b) < end {
		return "", offset, false
	}
	text := string(b[offset+1 : end])
	return text, end, text == "" || validHost(text)
}

// validHost allows only short names of safe characters, because names from unverified packets appear in logs and status output.
func validHost(text string) bool {
	if text == "" || len(text) > MaxHost {
		return false
	}
	for _, c := range []byte(text) {
		isLetter := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		isDigit := c >= '0' && c <= '9'
		if !isLetter && !isDigit && c != '.' && c != '-' && c != '_' {
			return false
		}
	}
	return true
}
