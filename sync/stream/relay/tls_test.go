package relay

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
	"headgate/sync/stream/relaytls"
	"headgate/test/kit/testcert"
)

const tlsChildArg = "tls-child"

func TestMain(m *testing.M) {
	if !slices.Contains(os.Args, tlsChildArg) {
		m.Run()
	} else if err := relaytls.Serve(context.Background(), os.Stdin); err != nil {
		panic(err)
	}
}

// selfSigned is one certificate in three forms: for the relay's table, for crypto/tls, and as PEM.
type selfSigned struct {
	relaytls.Certificate
	pair            tls.Certificate
	certPEM, keyPEM []byte
}

// newCertificate creates a self-signed certificate for the DNS name, and for the URI spiffe://name.
func (e testEnv) newCertificate(name string) selfSigned {
	c := testcert.Sign(nil, nil, &x509.Certificate{DNSNames: []string{name}, URIs: []*url.URL{{Scheme: "spiffe", Host: name}}})
	return selfSigned{
		Certificate: relaytls.Certificate{Chain: c.Certificate, Key: testcert.KeyDER(c)},
		pair:        *c, certPEM: testcert.CertificatePEM(c), keyPEM: testcert.KeyPEM(c),
	}
}

// startTLSPod starts a TLS server that sends a line such as "b.test 0", and then echoes all input. The line has the SNI and the number of
// client certificates. proxyHeaderBytes is the size of a PROXY protocol header to discard before the handshake, or 0.
func (e testEnv) startTLSPod(cert selfSigned, proxyHeaderBytes int64) netip.AddrPort {
	return e.startTCPServer(func(raw *net.TCPConn) {
		_, _ = io.CopyN(io.Discard, raw, proxyHeaderBytes)
		c := tls.Server(raw, &tls.Config{Certificates: []tls.Certificate{cert.pair}, ClientAuth: tls.RequestClientCert})
		if c.Handshake() == nil {
			_, _ = fmt.Fprintln(c, c.ConnectionState().ServerName, len(c.ConnectionState().PeerCertificates))
			_, _ = io.Copy(c, c)
		}
	})
}

// startFakeNginx imitates a TLS listener of nginx: it reads the ClientHello, and passes it to the relay together with the client's socket.
func (e testEnv) startFakeNginx(id model.ListenerID) Key {
	return Key{Listener: id, Transport: model.TCP, Address: e.startTCPServer(func(c *net.TCPConn) {
		header := make([]byte, 5) // the TLS record header, which ends with the record's length
		_, _ = io.ReadFull(c, header)
		hello := make([]byte, binary.BigEndian.Uint16(header[3:]))
		_, _ = io.ReadFull(c, hello)
		link, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: e.dir + "/" + passthroughSocket})
		if err != nil {
			return
		}
		raw, _ := c.SyscallConn()
		_ = raw.Control(func(fd uintptr) {
			// The message is a line with the listener's ID, followed by the bytes that were already read from the client.
			message := slices.Concat([]byte(listenerPrefix+id+"\n"), header, hello)
			_, _, _ = link.WriteMsgUnix(message, unix.UnixRights(int(fd)), nil)
		})
		_ = link.Close()
	})}
}

// tlsRoute returns a stream that terminates TLS for one server name on a listener, and forwards to the pods. Its certificates "a" and "b"
// come from tableWithCertificates.
func tlsRoute(listenerKey Key, name model.HostName, pods ...netip.AddrPort) Stream {
	listenerKey.ServerName = name
	return Stream{
		Key: listenerKey, HandedOver: true, ServerNames: []model.HostName{name}, Certificates: []model.CertificateID{"a", "b"},
		Backends: []Backend{{Upstream: "u", Weight: 1, Peers: peersAt(pods...)}},
	}
}

func (e testEnv) tableWithCertificates(streams ...Stream) Table {
	return Table{
		Streams: streams,
		Certificates: map[model.CertificateID]relaytls.Certificate{
			"a": e.newCertificate("a.test").Certificate, "b": e.newCertificate("b.test").Certificate,
		},
	}
}

func (e testEnv) dialTLS(listenerKey Key, name string) testClient {
	c := tls.Client(e.dial(Stream{Key: listenerKey}).Conn, &tls.Config{ServerName: name, InsecureSkipVerify: true})
	return testClient{c, bufio.NewReader(c)}
}

// The route with the most specific server name wins. The first listener terminates TLS, and the second passes it through.
func TestRoutesByServerName(t *testing.T) {
	env := startRelay(t, 100)
	terminatingListener, passthroughListener := env.startFakeNginx("one"), env.startFakeNginx("two")
	passthrough := tlsRoute(passthroughListener, "*", env.startTLSPod(env.newCertificate("pod"), 0))
	passthrough.Certificates = nil // a stream without certificates passes TLS through to its pod
	// The route for broken.test has no pods.
	table := env.tableWithCertificates(
		tlsRoute(terminatingListener, "*.test", env.startPod("wide")),
		tlsRoute(terminatingListener, "*.b.test", env.startPod("narrow")),
		tlsRoute(terminatingListener, "b.test", env.startPod("exact")),
		tlsRoute(terminatingListener, "broken.test"),
		passthrough,
	)
	env.loadTable(table)
	for name, want := range map[string]string{
		"B.test": "exact", "x.y.b.test": "narrow", "x.y.test": "wide", "test": "", "broken.test": "", "": "",
	} {
		c := env.dialTLS(terminatingListener, name)
		env.sendAndExpect(c, "", want)
		_ = c.Close()
	}
	// On the passthrough listener, the pod itself reports the SNI, and that it got no client certificate.
	env.sendAndExpect(env.dialTLS(passthroughListener, "b.test"), "", "b.test 0\n")
	env.sendAndExpect(env.dialTLS(passthroughListener, ""), "", " 0\n")

	// Of its two certificates, the relay must present the one for b.test.
	openConn := env.dialTLS(terminatingListener, "b.test")
	env.sendAndExpect(openConn, "1", "exact\n1")
	env.must(openConn.Conn.(*tls.Conn).ConnectionState().PeerCertificates[0].VerifyHostname("b.test"))
	// Without certificates, new connections fail, but an open connection keeps working.
	table.Certificates = nil
	env.loadTable(table)
	env.sendAndExpect(env.dialTLS(terminatingListener, "b.test"), "", "")
	env.sendAndExpect(openConn, "2", "2")
	env.must(openConn.Close())
	// TLSProcesses is part of the relay's overall status, which waitForStatus does not pass on. Loading the unchanged table returns it.
	env.waitForStatus("the child ends after its last connection", func([]StreamStatus) bool {
		return len(env.loadTable(table).TLSProcesses) == 0
	})
}

// The relay connects to a TLS backend only if the backend's certificate matches the configured CA and names.
func TestPeersAreVerified(t *testing.T) {
	env := startRelay(t, 100)
	podCert, otherCert := env.newCertificate("db.shop.test"), env.newCertificate("db.shop.test")
	s := env.newStream(model.TCP)
	// SendProxy makes the relay send a PROXY header of version 2 before the handshake. For IPv4 it has 28 bytes, which the pod discards.
	s.Backends = []Backend{{Upstream: "u", Weight: 1, Identity: "id", SendProxy: 2, Peers: peersAt(env.startTLSPod(podCert, 28))}}
	for _, c := range []struct {
		relaytls.Peer
		want string // the SNI and the number of client certificates that the pod has seen, then its echo; "" if the relay must refuse
	}{
		{relaytls.Peer{Name: "db.shop.test", CA: podCert.certPEM}, "db.shop.test 0\nhi"},
		{relaytls.Peer{Name: "db.shop.test", CA: podCert.certPEM, Certificate: otherCert.certPEM, Key: otherCert.keyPEM}, "db.shop.test 1\nhi"},
		{relaytls.Peer{Name: "sni", CA: podCert.certPEM, DNSNames: []string{"x", "db.shop.test"}}, "sni 0\nhi"},
		{relaytls.Peer{Name: "sni", CA: podCert.certPEM, DNSNames: []string{"*.test"}}, "sni 0\nhi"},
		{relaytls.Peer{Name: "sni", CA: podCert.certPEM, URIs: []string{"spiffe://db.shop.test"}}, "sni 0\nhi"},
		// The remaining cases must fail: a wrong name, a wrong URI, and two wrong CAs.
		{relaytls.Peer{Name: "sni", CA: podCert.certPEM}, ""},
		{relaytls.Peer{Name: "db.shop.test", CA: podCert.certPEM, URIs: []string{"spiffe://db.shop.test/x"}}, ""},
		{relaytls.Peer{Name: "db.shop.test", CA: otherCert.certPEM, DNSNames: []string{"db.shop.test"}}, ""},
		{relaytls.Peer{Name: "db.shop.test", SystemCA: true, DNSNames: []string{"db.shop.test"}}, ""},
	} {
		env.loadTable(Table{Streams: []Stream{s}, Identities: map[model.BackendTLSID]*relaytls.Peer{"id": &c.Peer}})
		env.sendAndExpect(env.dial(s), "hi", c.want)
	}
	// If the backend's TLS settings are missing, the relay must not fall back to plaintext.
	s.Backends[0].Peers = peersAt(env.startPod("in the clear"))
	env.load(s) // without the identity
	env.sendAndExpect(env.dial(s), "hi", "")
}

// The relay terminates the client's TLS and uses TLS to the backend as well. The first pod has an untrusted certificate, which causes
// one retry.
func TestEncryptedOnBothSides(t *testing.T) {
	env := startRelay(t, 100)
	listenerKey := env.startFakeNginx("one")
	podCert := env.newCertificate("pod")
	s := tlsRoute(listenerKey, "a.test", env.startTLSPod(env.newCertificate("stranger"), 0), env.startTLSPod(podCert, 0))
	s.Retry = true
	s.Backends[0].Identity = "id"
	table := env.tableWithCertificates(s)
	table.Identities = map[model.BackendTLSID]*relaytls.Peer{"id": {Name: "pod", CA: podCert.certPEM}}
	childPID := env.loadTable(table).TLSProcesses[0]

	// Send 8 MiB, and close the sending direction. The pod's echo must still arrive in full.
	c := env.dialTLS(listenerKey, "a.test")
	sent := make([]byte, 8<<20)
	env.sendAndExpect(c, "", "pod 0\n")
	_, _ = rand.Read(sent)
	go func() {
		_, _ = c.Write(sent)
		_ = c.Conn.(*tls.Conn).CloseWrite()
	}()
	if got, err := io.ReadAll(c.in); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("after a half-close, %d other bytes came back: %v", len(got), err)
	}
	env.waitForStatus("counted", func(s []StreamStatus) bool { return s[0].Active == 0 && s[0].Retries == 1 && s[0].BytesIn == 8<<20 })

	// Killing the TLS child process ends its connections, and the relay starts a new child.
	c = env.dialTLS(listenerKey, "a.test")
	env.sendAndExpect(c, "", "pod 0\n")
	env.must(unix.Kill(childPID, unix.SIGKILL))
	env.sendAndExpect(c, "", "")
	env.waitForStatus("released, and the child replaced", func(s []StreamStatus) bool {
		status, err := FetchStatus(t.Context(), env.dir)
		return err == nil && s[0].Active == 0 && !slices.Contains(status.TLSProcesses, childPID)
	})
	env.sendAndExpect(env.dialTLS(listenerKey, "a.test"), "", "pod 0\n")
}
