package conntracksync

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/binary"
	"errors"
	"net/netip"

	"headgate/internal/pinnedkey"
	"headgate/vip/conntrack"
)

// Hosts replicate conntrack entries as a stream of fixed-size records over TLS. A record has the operation (1 byte), the IP protocol
// (1 byte), four addresses, and the timeout in seconds (4 bytes). The addresses are those of the client, the service, the backend and
// the NAT source, each with 16 bytes for the IP and 2 for the port. Numbers are big-endian. Receivers ignore unknown operations.
const (
	addrPortBytes = 18
	recordBytes   = 2 + 4*addrPortBytes + 4

	// opOpened and opEnded are events: a TCP handshake, or a FIN or reset, has passed through the sender's kernel.
	opOpened = 'O'
	opEnded  = 'Z'
	// opPut and opDelete say only that the sender has an entry, or no longer has it. An opDelete may have nothing but the key.
	opPut    = 'P'
	opDelete = 'D'
	// opAssure follows the opPut of a long-lived UDP flow of an address with one owner.
	opAssure = 'A'
	// opFIN and opClosed are only for spread addresses. opFIN tells the flow's home that the sender has seen the first FIN, and opClosed
	// that the connection has ended.
	opFIN    = 'F'
	opClosed = 'X'
	// opBind carries a session affinity entry, which ties a client IP to a backend. The client port is 0.
	opBind = 'B'
	// A snapshot lists all flows of some service addresses. It consists of one opCover for each of these addresses, one opPut for each flow,
	// and a final opEnd.
	opCover = 'C'
	opEnd   = 'E'
	// opPing ends a batch, which may be empty. The receiver acknowledges opPing and opEnd by sending the operation's byte back.
	opPing = '.'
)

// protocol is the name for ALPN. A host that offers only other names fails the handshake.
const protocol = "headgate-flows/3"

func appendRecord(b []byte, op byte, f conntrack.Flow) []byte {
	b = append(b, op, f.Protocol)
	for _, address := range []netip.AddrPort{f.Client, f.Service, f.Backend, f.Source} {
		ip := address.Addr().As16()
		b = append(b, ip[:]...)
		b = binary.BigEndian.AppendUint16(b, address.Port())
	}
	return binary.BigEndian.AppendUint32(b, f.TimeoutSeconds)
}

func parseRecord(b *[recordBytes]byte) (op byte, f conntrack.Flow) {
	const addressesOffset, timeoutOffset = 2, recordBytes - 4
	f.Protocol = b[1]
	f.TimeoutSeconds = binary.BigEndian.Uint32(b[timeoutOffset:])
	for i, address := range []*netip.AddrPort{&f.Client, &f.Service, &f.Backend, &f.Source} {
		field := b[addressesOffset+i*addrPortBytes:]
		ip := netip.AddrFrom16([16]byte(field)).Unmap()
		port := binary.BigEndian.Uint16(field[16:])
		*address = netip.AddrPortFrom(ip, port)
	}
	return b[0], f
}

var errKeyMismatch = errors.New("the other host has another gossip key")

// newTLSConfig returns the TLS configuration for both client and server. keys holds the group's shared secrets (the gossip keys). This host
// derives its key pair from keys[0], and accepts another host whose key pair is derived from any of the keys. So only hosts that know one
// of the secrets can complete a handshake.
func newTLSConfig(keys [][]byte) (*tls.Config, error) {
	certificate, err := pinnedkey.Certificate(keys[0], pkix.Name{})
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocol}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{certificate},
		// The usual checks of name, expiry and issuer are skipped, because VerifyConnection checks the public key itself.
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error { return verifyPeerKey(s, keys) },
	}, nil
}

func verifyPeerKey(s tls.ConnectionState, keys [][]byte) error {
	for _, key := range keys {
		if pinnedkey.Matches(s, key) {
			return nil
		}
	}
	return errKeyMismatch
}
