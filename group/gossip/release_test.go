package gossip

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"github.com/hashicorp/memberlist"

	"headgate/test/kit/samples"
)

// These files hold messages recorded from release 0.4. The current code must still understand them, so that a group can mix releases
// during an upgrade. The secrets in the files are test data. Each message has a label, such as "request" or "secret", and
// samples.Messages returns the messages with a given label.
const (
	control04  = "testdata/0.4/control.txt"
	identity04 = "testdata/0.4/identity.txt"
)

// Every recorded request and response must decode into the current types, and every request must name an operation that still exists.
func TestControlMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[request, peerResponse](t, control04)
	for _, sample := range samples.Messages(t, control04, "request") {
		if op := samples.Decode[request](t, sample).Op; !op.isControl() {
			t.Errorf("the operation %q is no longer known", op)
		}
	}
}

// A host proves that it knows the group's secret with a TLS certificate whose key is derived from the secret.
// The certificate also carries the greeting: the host name, the group name and the key ID.
func TestTheCertificateOfRelease04ProvesTheSecret(t *testing.T) {
	secret, err := ParseSecret(string(samples.Messages(t, identity04, "secret")[0]))
	if err != nil {
		t.Fatal(err)
	}
	certificate, err := x509.ParseCertificate(samples.Messages(t, identity04, "certificate")[0])
	if err != nil {
		t.Fatal(err)
	}
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{certificate}}
	if !peerKnowsSecret(state, secret) {
		t.Error("the key of the channel is no longer derived as in release 0.4")
	}
	if got, want := greetingOf(state), (greeting{Host: "edge1", Cluster: "headgate", KeyID: secret.ID()}); got != want {
		t.Errorf("the greeting is %+v, want %+v", got, want)
	}
}

// A member's metadata holds the application's text, an instance ID of the process, and a marker for TLS support.
// A member without the marker counts as legacy.
func TestMemberMetadataOfRelease04(t *testing.T) {
	sample := samples.Messages(t, identity04, "metadata")[0]
	if got := string(parseMeta(sample)); got != "vip=7947 policies 192.0.2.1" {
		t.Errorf("the metadata is %q", got)
	}
	const recordedInstanceID = 1 << 40
	if got := processOf(&memberlist.Node{Meta: sample}); got.instance != recordedInstanceID || got.legacy {
		t.Errorf("the process is %+v", got)
	}
}
