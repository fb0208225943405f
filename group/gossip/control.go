package gossip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// This file has the control requests, with which edge hosts introduce themselves (a "hello") and rotate their shared secret.
const (
	controlTimeout = 3 * time.Second
	maxNameLength  = 63
)

// greeting is the identity that a host presents. It cannot be trusted until the host has proven that it knows the secret.
type greeting struct {
	Cluster string // the name of the group of edge hosts
	Host    string
	KeyID   string // the ID of the secret that the sender uses; "key" and "secret" mean the same here
	// RetiredAt is set by a server that knows that the client's key has been retired. It is the time of retirement, in RFC 3339 format.
	RetiredAt string
	Verdict   verdict
}

type verdict string

const (
	welcome       verdict = "welcome"
	otherCluster  verdict = "otherCluster"
	unknownKey    verdict = "unknownKey"
	keyWasRetired verdict = "retiredKey"
)

// operation is the type of a request: one of the control operations below, or the Topic of a request for another package.
// A rotation of the secret sends opAdd, opUse and opRetire to all hosts, in that order. If opAdd fails, it is rolled back with opForget.
type operation string

const (
	opHello  operation = "hello"
	opAdd    operation = "add"    // also accept request.Secret
	opUse    operation = "use"    // start using the already accepted secret request.ID
	opRetire operation = "retire" // accept only the secret request.ID, which must be in use
	opForget operation = "forget" // stop accepting the secret request.ID, which must not be in use
)

func (op operation) isControl() bool {
	return slices.Contains([]operation{opHello, opAdd, opUse, opRetire, opForget}, op)
}

// request is a message to another host. Requests and responses can contain secrets, so never log them.
type request struct {
	Op     operation `json:"op"`
	Secret string    `json:"secret,omitempty"`
	ID     string    `json:"id,omitempty"`

	// If two hosts have the same name by mistake, one of them must refuse to serve. These four fields describe the sending process, so
	// that both come to the same decision.
	Instance       uint64 `json:"instance"` // a random number that the process draws at its start
	AgeMs          int64  `json:"ageMs"`
	RefusesToServe bool   `json:"refused,omitempty"`
	Address        string `json:"address"` // its gossip address and port

	// KeyringVersion is the version of the sender's keyring, its list of accepted secrets. The version increases whenever another secret comes
	// into use.
	KeyringVersion uint64 `json:"turn"`
	Payload        []byte `json:"payload,omitempty"` // the data of a request for a Topic
}

type peerResponse struct {
	Error          string `json:"error,omitempty"`
	Instance       uint64 `json:"instance"`
	AgeMs          int64  `json:"ageMs"`
	RefusesToServe bool   `json:"refused,omitempty"`
	KeyringVersion uint64 `json:"turn"`
	// Secrets has the currently valid secrets. It is set only in response to a hello from a host with an older keyring.
	Secrets []string `json:"secrets,omitempty"`
	Payload []byte   `json:"payload,omitempty"`
}

func (gr greeting) validate() error {
	for _, text := range []string{gr.Cluster, gr.Host, gr.KeyID, gr.RetiredAt} {
		if len(text) > maxNameLength {
			return errors.New("a name in the greeting is too long")
		}
		for _, r := range text {
			if r < ' ' || r == 0x7f {
				return errors.New("a name in the greeting holds control characters")
			}
		}
	}
	return nil
}

func (g *Gossip) prepareRequest(r request) (Caller, request) {
	ring := g.secretRing.Load()
	r.Instance = g.instance
	r.AgeMs = g.age().Milliseconds()
	r.RefusesToServe = g.refusesToServe()
	r.Address = g.address.String()
	r.KeyringVersion = ring.Turn
	return Caller{Cluster: g.cfg.Cluster, Host: g.cfg.Host, Secret: ring.Secrets[0]}, r
}

func (g *Gossip) sendHello(ctx context.Context, address string) (greeting, peerResponse, error) {
	caller, hello := g.prepareRequest(request{Op: opHello})
	return caller.sendHello(ctx, address, hello)
}

func (g *Gossip) serverGreeting(ring *keyring, clientKeyID string) greeting {
	server := greeting{Cluster: g.cfg.Cluster, Host: g.cfg.Host, KeyID: ring.Secrets[0].ID()}
	if at, retired := ring.retiredAt(clientKeyID); retired {
		server.RetiredAt = at.UTC().Format(time.RFC3339)
	}
	return server
}

func (g *Gossip) authenticate(clientAddress string, client greeting, clientKnowsSecret func(Secret) bool) greeting {
	ring := g.secretRing.Load()
	server := g.serverGreeting(ring, client.KeyID)
	secret, accepted := ring.byID(client.KeyID)
	switch {
	case client.Cluster != server.Cluster:
		server.Verdict = otherCluster
		g.conditions.record(OtherCluster, clientAddress, fmt.Sprintf("host %q is in the group %q, but this host is in %q: "+
			"write the same gossip.group, or keep the groups apart", client.Host, client.Cluster, server.Cluster))
	case server.RetiredAt != "":
		server.Verdict = keyWasRetired
		g.conditions.record(RetiredKey, clientAddress, fmt.Sprintf("host %q uses the key %s, which was retired at %s while that host was away: "+
			"copy the keyring of another host to its gossip.keyFile", client.Host, client.KeyID, server.RetiredAt))
	case !accepted || !clientKnowsSecret(secret):
		server.Verdict = unknownKey
		g.conditions.record(WrongKey, clientAddress, fmt.Sprintf("host %q has the key %s, but this host has %s: give all hosts the same secret",
			client.Host, client.KeyID, server.KeyID))
	default:
		server.Verdict = welcome
		g.conditions.clear(clientAddress, OtherCluster, RetiredKey, WrongKey)
	}
	return server
}

func (g *Gossip) handleControl(clientAddress string, client greeting, r request) peerResponse {
	response := g.applyOperation(r)
	if isNameClash := client.Host == g.cfg.Host && r.Instance != g.instance; isNameClash {
		if _, err := netip.ParseAddrPort(r.Address); err != nil {
			r.Address = clientAddress
		}
		age := time.Duration(r.AgeMs) * time.Millisecond
		g.resolveNameClash(clashParty{address: r.Address, instance: r.Instance, age: age, refusesToServe: r.RefusesToServe})
	}
	ring := g.secretRing.Load()
	response.Instance = g.instance
	response.AgeMs = g.age().Milliseconds()
	response.RefusesToServe = g.refusesToServe()
	response.KeyringVersion = ring.Turn
	clientMissedRotation := r.KeyringVersion < ring.Turn
	if r.Op == opHello && clientMissedRotation {
		for _, s := range ring.Secrets {
			response.Secrets = append(response.Secrets, s.Reveal())
		}
	}
	return response
}
