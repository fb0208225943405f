package relay

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
	"headgate/sync/stream/relaytls"
)

// asChild is the argument that makes the test binary act as the relay's TLS child process.
const asChild = "tls-child"

func TestMain(m *testing.M) {
	if !slices.Contains(os.Args, asChild) {
		m.Run()
	} else if err := relaytls.Serve(context.Background(), os.Stdin); err != nil {
		panic(err)
	}
}

// selfSigned is one certificate in three forms: for the relay's table, for crypto/tls, and as PEM.
type selfSigned struct {
	relaytls.Certificate
	pair     tls.Certificate
	crt, key []byte
}

// certificate creates a self-signed certificate for the DNS name, and for the URI spiffe://name.
func (l lab) certificate(name string) selfSigned {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{DNSNames: []string{name}, URIs: []*url.URL{{Scheme: "spiffe", Host: name}}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	l.check(err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	l.check(err)
	return selfSigned{
		relaytls.Certificate{Chain: [][]byte{der}, Key: key}, tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private},
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
	}
}

// tlsPod starts a TLS server. It discards proxyHeaderBytes bytes before the handshake. It then sends a line with the SNI and the
// number of client certificates, such as "b.test 0", and echoes all input.
func (l lab) tlsPod(own selfSigned, header int64) netip.AddrPort {
	return l.serve(func(raw *net.TCPConn) {
		_, _ = io.CopyN(io.Discard, raw, header)
		c := tls.Server(raw, &tls.Config{Certificates: []tls.Certificate{own.pair}, ClientAuth: tls.RequestClientCert})
		if c.Handshake() == nil {
			_, _ = fmt.Fprintln(c, c.ConnectionState().ServerName, len(c.ConnectionState().PeerCertificates))
			_, _ = io.Copy(c, c)
		}
	})
}

// listener imitates a TLS listener of nginx: it reads the ClientHello, and passes it to the relay together with the client's socket.
func (l lab) listener(id model.ListenerID) Key {
	return Key{Listener: id, Transport: model.TCP, Address: l.serve(func(c *net.TCPConn) {
		header := make([]byte, 5) // the TLS record header, which ends with the record's length
		_, _ = io.ReadFull(c, header)
		hello := make([]byte, binary.BigEndian.Uint16(header[3:]))
		_, _ = io.ReadFull(c, hello)
		link, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: l.dir + "/" + passthroughSocket})
		if err != nil {
			return
		}
		raw, _ := c.SyscallConn()
		_ = raw.Control(func(fd uintptr) {
			_, _, _ = link.WriteMsgUnix(slices.Concat([]byte(listenerMark+id+"\n"), header, hello), unix.UnixRights(int(fd)), nil)
		})
		_ = link.Close()
	})}
}

// route returns a stream that terminates TLS for one server name on a listener, and forwards to the pods.
func route(on Key, name model.HostName, pods ...netip.AddrPort) Stream {
	on.ServerName = name
	return Stream{
		Key: on, HandedOver: true, ServerNames: []model.HostName{name}, Certificates: []model.CertificateID{"a", "b"},
		Backends: []Backend{{Upstream: "u", Weight: 1, Peers: peersAt(pods...)}},
	}
}

// terminating returns a relay configuration with the streams and the two certificates that tlsRoute refers to.
func (l lab) terminating(streams ...Stream) Table {
	return Table{Streams: streams, Certificates: map[model.CertificateID]relaytls.Certificate{"a": l.certificate("a.test").Certificate, "b": l.certificate("b.test").Certificate}}
}

func (l lab) dialTLS(on Key, name string) client {
	c := tls.Client(l.dial(Stream{Key: on}).Conn, &tls.Config{ServerName: name, InsecureSkipVerify: true})
	return client{c, bufio.NewReader(c)}
}

// The route with the most specific server name wins. The first listener terminates TLS, and the second passes it through. In this
// file, an expected reply of "" means that the connection must be closed.
func TestRoutesByServerName(t *testing.T) {
	l := startRelay(t, 100)
	on, other := l.listener("one"), l.listener("two")
	passed := route(other, "*", l.tlsPod(l.certificate("pod"), 0))
	passed.Certificates = nil
	table := l.terminating(route(on, "*.test", l.pod("wide")), route(on, "*.b.test", l.pod("narrow")), route(on, "b.test", l.pod("exact")), route(on, "broken.test"), passed)
	l.loadTable(table)
	for name, want := range map[string]string{"B.test": "exact", "x.y.b.test": "narrow", "x.y.test": "wide", "test": "", "broken.test": "", "": ""} {
		c := l.dialTLS(on, name)
		l.expect(c, "", want)
		_ = c.Close()
	}
	l.expect(l.dialTLS(other, "b.test"), "", "b.test 0\n")
	l.expect(l.dialTLS(other, ""), "", " 0\n")

	open := l.dialTLS(on, "b.test")
	l.expect(open, "1", "exact\n1")
	l.check(open.Conn.(*tls.Conn).ConnectionState().PeerCertificates[0].VerifyHostname("b.test"))
	// Without certificates, new connections fail, but an open connection keeps working.
	table.Certificates = nil
	l.loadTable(table)
	l.expect(l.dialTLS(on, "b.test"), "", "")
	l.expect(open, "2", "2")
	l.check(open.Close())
	l.await("the child ends after its last connection", func([]StreamStatus) bool { return len(l.loadTable(table).TLSProcesses) == 0 })
}

// The relay connects to a TLS backend only if the certificate matches the configured CA and names.
func TestPeersAreVerified(t *testing.T) {
	l := startRelay(t, 100)
	pod, other := l.certificate("db.shop.test"), l.certificate("db.shop.test")
	s := l.stream(model.TCP)
	// A PROXY header of version 2 for IPv4 has 28 bytes.
	s.Backends = []Backend{{Upstream: "u", Weight: 1, Identity: "id", SendProxy: 2, Peers: peersAt(l.tlsPod(pod, 28))}}
	for _, c := range []struct {
		relaytls.Peer
		want string
	}{
		{relaytls.Peer{Name: "db.shop.test", CA: pod.crt}, "db.shop.test 0\nhi"},
		{relaytls.Peer{Name: "db.shop.test", CA: pod.crt, Certificate: other.crt, Key: other.key}, "db.shop.test 1\nhi"},
		{relaytls.Peer{Name: "sni", CA: pod.crt, DNSNames: []string{"x", "db.shop.test"}}, "sni 0\nhi"},
		{relaytls.Peer{Name: "sni", CA: pod.crt, DNSNames: []string{"*.test"}}, "sni 0\nhi"},
		{relaytls.Peer{Name: "sni", CA: pod.crt, URIs: []string{"spiffe://db.shop.test"}}, "sni 0\nhi"},
		{relaytls.Peer{Name: "sni", CA: pod.crt}, ""},
		{relaytls.Peer{Name: "db.shop.test", CA: pod.crt, URIs: []string{"spiffe://db.shop.test/x"}}, ""},
		{relaytls.Peer{Name: "db.shop.test", CA: other.crt, DNSNames: []string{"db.shop.test"}}, ""},
		{relaytls.Peer{Name: "db.shop.test", SystemCA: true, DNSNames: []string{"db.shop.test"}}, ""},
	} {
		l.loadTable(Table{Streams: []Stream{s}, Identities: map[model.BackendTLSID]*relaytls.Peer{"id": &c.Peer}})
		l.expect(l.dial(s), "hi", c.want)
	}
	// If the backend's TLS settings are missing, the relay must not fall back to plaintext.
	s.Backends[0].Peers = peersAt(l.pod("in the clear"))
	l.load(s) // without the identity
	l.expect(l.dial(s), "hi", "")
}

// The relay terminates the client's TLS and uses TLS to the backend as well. The first pod has an untrusted certificate, which causes
// one retry.
func TestEncryptedOnBothSides(t *testing.T) {
	l := startRelay(t, 100)
	on, pod := l.listener("one"), l.certificate("pod")
	s := route(on, "a.test", l.tlsPod(l.certificate("stranger"), 0), l.tlsPod(pod, 0))
	s.Retry, s.Backends[0].Identity = true, "id"
	table := l.terminating(s)
	table.Identities = map[model.BackendTLSID]*relaytls.Peer{"id": {Name: "pod", CA: pod.crt}}
	child := l.loadTable(table).TLSProcesses[0]

	c, sent := l.dialTLS(on, "a.test"), make([]byte, 8<<20)
	l.expect(c, "", "pod 0\n")
	_, _ = rand.Read(sent)
	go func() {
		_, _ = c.Write(sent)
		_ = c.Conn.(*tls.Conn).CloseWrite()
	}()
	if got, err := io.ReadAll(c.in); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("after a half-close, %d other bytes came back: %v", len(got), err)
	}
	l.await("counted", func(s []StreamStatus) bool { return s[0].Active == 0 && s[0].Retries == 1 && s[0].BytesIn == 8<<20 })

	// Killing the TLS child process ends its connections, and the relay starts a new child.
	c = l.dialTLS(on, "a.test")
	l.expect(c, "", "pod 0\n")
	l.check(unix.Kill(child, unix.SIGKILL))
	l.expect(c, "", "")
	l.await("released, and the child replaced", func(s []StreamStatus) bool {
		status, err := Ask(t.Context(), l.dir)
		return err == nil && s[0].Active == 0 && !slices.Contains(status.TLSProcesses, child)
	})
	l.expect(l.dialTLS(on, "a.test"), "", "pod 0\n")
}
