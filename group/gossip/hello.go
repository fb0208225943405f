package gossip

import (
	"context"
	"errors"
	"math"
	"net/netip"
)

// Caller is the identity with which a client connects to a gossip port.
type Caller struct {
	Cluster string
	Secret  Secret
	// Host has 1 to 63 printable characters. A caller that is not a member must not use a member's name.
	Host string
}

// Agreement is the result of a Hello.
type Agreement struct {
	// Host, Cluster and KeyID are what the peer says of itself: authentic if Agrees, else a claim.
	Host, Cluster, KeyID string
	// Agrees reports that both have the secret and the cluster; Kind says what differs otherwise: OtherCluster, WrongKey,
	// RetiredKey, or JoinFailed for a verdict that this version does not know.
	Agrees bool
	Kind   Kind
}

// Hello asks the gossip port at the address whether it has the same cluster and secret, and changes nothing there; a refusal
// is noted by the peer as one of a host that joins would be. An error reports that the peer cannot be reached, or is not headgate.
func Hello(ctx context.Context, c Caller, address netip.AddrPort) (Agreement, error) {
	them, _, err := c.sendHello(ctx, address.String(), probe())
	if err != nil {
		return Agreement{}, err
	}
	a := Agreement{Host: them.Host, Cluster: them.Cluster, KeyID: them.KeyID}
	switch them.Verdict {
	case welcome:
		a.Agrees = true
	case otherCluster:
		a.Kind = OtherCluster
	case unknownKey:
		a.Kind = WrongKey
	case retiredKeyed:
		a.Kind = RetiredKey
	default:
		a.Kind = JoinFailed
	}
	return a, nil
}

// probe returns a hello that claims the newest possible keyring, so that the response contains no secrets.
func probe() request { return request{Op: opHello, Turn: math.MaxUint64} }

func (c Caller) greeting() greeting {
	return greeting{Cluster: c.Cluster, Host: c.Host, KeyID: c.Secret.ID()}
}

// sendHello sends a hello to a host whose release is unknown. It does not try TLS first, because an old release would report that
// connection as a fault. A current host ends the legacy attempt before the request is sent.
func (c Caller) sendHello(ctx context.Context, address string, hello request) (greeting, answer, error) {
	them, a, err := c.exchangeLegacy(ctx, address, hello)
	if !errors.Is(err, errSupportsTLS) {
		return them, a, err
	}
	client := newChannelClient(c, address, "")
	defer client.close()
	return client.exchange(ctx, hello)
}

// PeerAddress splits an entry of Config.Peers: an address or a DNS name, and its port, or the given one where it has none.
func PeerAddress(peer string, port uint16) (host string, at uint16, err error) {
	return splitPeer(peer, port)
}
