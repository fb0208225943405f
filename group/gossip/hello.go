package gossip

import (
	"context"
	"math"
	"net/netip"
)

// Caller is the identity with which a client connects to a gossip port.
type Caller struct {
	Cluster string // the name of the group of edge hosts
	Secret  Secret
	// Host has 1 to 63 printable characters. A caller that is not a member must not use a member's name.
	Host string
}

// Agreement is the result of Hello.
type Agreement struct {
	// Host, Cluster and KeyID are the peer's description of itself. They are authenticated only if Agrees is true.
	Host, Cluster, KeyID string
	// Agrees is true if both sides have the same secret and group name. Otherwise, Kind says what is wrong: OtherCluster (another group name),
	// WrongKey, RetiredKey, or JoinFailed if the peer gave a reason that this version does not know.
	Agrees bool
	Kind   Kind
}

// Hello checks whether the host at a gossip address has the same group name and secret as the caller, without joining the group.
// On a mismatch, that host records a fault, just as for a failed join. An error means that it is unreachable or is not a headgate host.
func Hello(ctx context.Context, c Caller, address netip.AddrPort) (Agreement, error) {
	peerGreeting, _, err := c.sendHello(ctx, address.String(), probeHello())
	if err != nil {
		return Agreement{}, err
	}
	agreement := Agreement{Host: peerGreeting.Host, Cluster: peerGreeting.Cluster, KeyID: peerGreeting.KeyID}
	switch peerGreeting.Verdict {
	case welcome:
		agreement.Agrees = true
	case otherCluster:
		agreement.Kind = OtherCluster
	case unknownKey:
		agreement.Kind = WrongKey
	case keyWasRetired:
		agreement.Kind = RetiredKey
	default:
		agreement.Kind = JoinFailed
	}
	return agreement, nil
}

// probeHello returns a hello request that only tests the connection. A host sends its secrets to any client whose keyring is older than its
// own. So the request claims the highest possible keyring version, which keeps secrets out of the response.
func probeHello() request { return request{Op: opHello, KeyringVersion: math.MaxUint64} }

func (c Caller) greeting() greeting {
	return greeting{Cluster: c.Cluster, Host: c.Host, KeyID: c.Secret.ID()}
}

func (c Caller) sendHello(ctx context.Context, address string, hello request) (greeting, peerResponse, error) {
	const anyHostName = "" // the name of the host at this address is not known in advance
	client := newChannelClient(c, address, anyHostName)
	defer client.close()
	return client.exchange(ctx, hello)
}

// PeerAddress splits an entry of Config.Peers into an IP address or DNS name, and a port.
func PeerAddress(peer string, defaultPort uint16) (host string, port uint16, err error) {
	return splitPeer(peer, defaultPort)
}
