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

// A record is: operation, protocol, client, service, peer, source (each 16 bytes and a port), time-out in seconds. Numbers are
// big-endian. Unknown operations are ignored.
const (
	endBytes    = 18
	recordBytes = 2 + 4*endBytes + 4

	opPut    = 'P'
	opDelete = 'D'
	// opFIN and opClosed tell the home of a spread flow that its first FIN, or its end, has passed the sender.
	opFIN    = 'F'
	opClosed = 'X'
	// opBind is the session affinity of a client, whose port is 0.
	opBind = 'B'
	// A snapshot is an opCover for each address, the flows of these addresses, and opEnd.
	opCover = 'C'
	opEnd   = 'E'
	// The receiver answers opEnd and opPing with that one byte.
	opPing = '.'
)

func appendRecord(b []byte, op byte, f conntrack.Flow) []byte {
	b = append(b, op, f.Protocol)
	for _, end := range []netip.AddrPort{f.Client, f.Service, f.Peer, f.Source} {
		ip := end.Addr().As16()
		b = binary.BigEndian.AppendUint16(append(b, ip[:]...), end.Port())
	}
	return binary.BigEndian.AppendUint32(b, f.TimeoutSeconds)
}

func parseRecord(b *[recordBytes]byte) (op byte, f conntrack.Flow) {
	f.Protocol, f.TimeoutSeconds = b[1], binary.BigEndian.Uint32(b[recordBytes-4:])
	for i, end := range []*netip.AddrPort{&f.Client, &f.Service, &f.Peer, &f.Source} {
		at := b[2+i*endBytes:]
		*end = netip.AddrPortFrom(netip.AddrFrom16([16]byte(at)).Unmap(), binary.BigEndian.Uint16(at[16:]))
	}
	return b[0], f
}

var errKey = errors.New("the other host has another gossip key")

// secure configures both ends of TLS. The key pair is derived from the shared key, so only hosts that know it can sign a handshake.
func secure(keys [][]byte) (*tls.Config, error) {
	certificate, err := pinnedkey.Certificate(keys[0], pkix.Name{})
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"headgate-flows/1"}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{certificate},
		// Names, dates and issuers mean nothing here: the public key is pinned.
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error { return verify(s, keys) },
	}, nil
}

func verify(s tls.ConnectionState, keys [][]byte) error {
	for _, key := range keys {
		if pinnedkey.Matches(s, key) {
			return nil
		}
	}
	return errKey
}
