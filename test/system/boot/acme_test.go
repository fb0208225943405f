package boot

import (
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"testing"

	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
)

// TestCertificatesDuringAnUpgrade orders ACME certificates with the real systemd units, including their users and sandboxing.
// Two hosts start on an earlier release, without ACME, and are upgraded one after the other. The first host orders the certificate
// from Pebble, a test CA, and the second host must get a copy. Finally, they renew it with a TLS-ALPN-01 challenge.
func TestCertificatesDuringAnUpgrade(t *testing.T) {
	variantOf(t, "the tests of test/system/acme")
	if runApart(t) {
		return
	}
	l := theLab()
	l.index(t)
	p := &pair{lab: l, pod: startBackend(t), hosts: [2]*host{newHost(t, l, "edge15", 35), newHost(t, l, "edge16", 36)}}
	p.configure(t, oldVersion)
	for _, h := range p.hosts {
		h.must(t, "systemctl enable --now headgate headgate-vip")
	}
	p.settled(t, p.hosts[0])

	pebble.Hurry()
	nameServer := net.JoinHostPort(serverAddress, "53")
	pebble.ServeNames(t, nameServer, sharedAddress)
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", net.JoinHostPort(serverAddress, "0"))
	product.Must(t, err)
	ca := pebble.New(nameServer, 0)
	directory, root := ca.Serve(t, listener)

	upgrade := func(h *host) {
		h.apt(t, "install headgate="+newVersion)
		h.write(t, "/etc/headgate/ca.pem", string(root))
		h.write(t, configFile, h.read(t, configFile)+fmt.Sprintf(
			"acme: {email: ops@example.com, ca: %q, caFile: /etc/headgate/ca.pem, namespaces: [default], challenge: http-01}\n", directory))
		h.must(t, "systemctl restart headgate")
	}
	// awaitNewCertificate waits until the host serves a valid certificate whose serial number differs from oldSerial.
	served := func(h *host, old string) (serial string) {
		eventually(t, 2*bootLimit, "a new certificate on "+h.name, func() bool {
			dialer := tls.Dialer{Config: &tls.Config{ServerName: hostName, RootCAs: ca.Roots}}
			conn, err := dialer.DialContext(t.Context(), "tcp", net.JoinHostPort(h.address, "443"))
			if err != nil {
				return false
			}
			defer conn.Close()
			serial = conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.String()
			return serial != old
		})
		return serial
	}
	upgrade(p.hosts[0])
	first := served(p.hosts[0], "")
	p.hosts[1].must(t, "headgate status && headgate vip status")
	upgrade(p.hosts[1])
	if copied := served(p.hosts[1], ""); copied != first {
		t.Errorf("the second host serves %s, and the first %s", copied, first)
	}

	for _, h := range p.hosts {
		h.write(t, configFile, strings.Replace(h.read(t, configFile), "http-01", "tls-alpn-01", 1))
		h.must(t, "systemctl restart headgate && headgate status --wait")
	}
	p.hosts[1].must(t, "headgate certificates renew "+hostName)
	if one, other := served(p.hosts[0], first), served(p.hosts[1], first); one != other {
		t.Errorf("after the renewal, the hosts serve %s and %s", one, other)
	}
}
