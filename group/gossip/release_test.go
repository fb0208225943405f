package gossip

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"github.com/hashicorp/memberlist"

	"headgate/test/kit/samples"
)

// A group mixes releases during an upgrade, so the current code must understand their messages. The secrets in the samples protect nothing.

func TestControlMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[request, peerResponse](t, samples.Previous.Path("control.txt"))
	for _, sample := range samples.Messages(t, samples.Previous.Path("control.txt"), "request") {
		if op := samples.Decode[request](t, sample).Op; !op.isControl() {
			t.Errorf("the operation %q is no longer known", op)
		}
	}
}

// A host proves that it knows the group's secret with a TLS certificate whose key is derived from the secret.
// The certificate also carries the greeting: the host name, the group name and the key ID.
func TestTheCertificateOfThePreviousReleaseProvesTheSecret(t *testing.T) {
	secret, err := ParseSecret(string(samples.Messages(t, samples.Previous.Path("identity.txt"), "secret")[0]))
	if err != nil {
		t.Fatal(err)
	}
	certificate, err := x509.ParseCertificate(samples.Messages(t, samples.Previous.Path("identity.txt"), "certificate")[0])
	if err != nil {
		t.Fatal(err)
	}
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{certificate}}
	if !peerKnowsSecret(state, secret) {
		t.Error("the key of the channel is no longer derived as in the release")
	}
	if got, want := greetingOf(state), (greeting{Host: "edge1", Cluster: "headgate", KeyID: secret.ID()}); got != want {
		t.Errorf("the greeting is %+v, want %+v", got, want)
	}
}

// A member's metadata holds the application's text, and an instance ID of the process.
func TestMemberMetadataOfThePreviousRelease(t *testing.T) {
	sample := samples.Messages(t, samples.Previous.Path("identity.txt"), "metadata")[0]
	if got := string(parseMeta(sample)); got != "vip=7947 policies 192.0.2.1" {
		t.Errorf("the metadata is %q", got)
	}
	const recordedInstanceID = 1 << 40
	if got := processOf(&memberlist.Node{Meta: sample}); got.instance != recordedInstanceID {
		t.Errorf("the process is %+v", got)
	}
}

// The daemon learns the members from the VIP process, which may not have been restarted since an upgrade.
func TestStatusOfThePreviousRelease(t *testing.T) {
	samples.DecodeMessages[Status](t, samples.Previous.Path("status.txt"), "response")
}
