package gossip

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

var errNoMember = errors.New("it is not in the group")

// process identifies one run of the headgate process on another edge host (a member), as its gossip metadata describes it.
type process struct {
	host     string
	address  string
	instance uint64 // a random number that changes with each restart
	legacy   bool   // The release is too old for TLS. It needs headgate's earlier encryption, called the legacy protocol.
}

// link sends requests to one member, over TLS or the legacy protocol. A member that restarts gets a new link.
type link struct {
	process
	// legacyConfirmed is true if the member gave an authentic response to the last request in the legacy protocol. That proves that it really
	// runs an old release, so sendLegacy need not test that again.
	legacyConfirmed atomic.Bool

	mu     sync.Mutex     // guards client
	client *channelClient // nil before the first request
}

// The response of send is authenticated only if the error is nil and the greeting's Verdict is welcome.
func (g *Gossip) send(ctx context.Context, host string, r request) (greeting, peerResponse, error) {
	g.mu.Lock()
	l := g.links[host]
	g.mu.Unlock()
	if l == nil {
		return greeting{}, peerResponse{}, errNoMember
	}
	caller, r := g.prepareRequest(r)
	if l.legacy {
		peerGreeting, response, err := l.sendLegacy(ctx, caller, r)
		if !errors.Is(err, errSupportsTLS) {
			return peerGreeting, response, err
		}
		// The member was upgraded, and its new metadata has not arrived yet. Continue with TLS.
	}
	if Topic(r.Op) == TopicConnectivityTest {
		// Use a new connection for this topic. `headgate doctor` checks firewalls with it, and an established connection would hide a port
		// that has been closed since.
		client := newChannelClient(caller, l.address, l.host)
		defer client.close()
		return client.exchange(ctx, r)
	}
	return l.clientFor(caller).exchange(ctx, r)
}

// sendLegacy sends a request in the legacy protocol, which has no forward secrecy. The member's metadata says that it needs this protocol.
// But an attacker could replay the metadata from before the member's upgrade, to get a request with secrets sent this way.
//
// So sendLegacy first sends a hello, a harmless request without secrets. If the member has been upgraded, the hello fails with
// errSupportsTLS. An attacker cannot answer in the member's place without the group's key.
func (l *link) sendLegacy(ctx context.Context, caller Caller, r request) (greeting, peerResponse, error) {
	if !l.legacyConfirmed.Load() {
		peerGreeting, _, err := caller.exchangeLegacy(ctx, l.address, probeHello())
		if err != nil || peerGreeting.Verdict != welcome {
			return peerGreeting, peerResponse{}, err
		}
		if peerGreeting.Host != l.host {
			return peerGreeting, peerResponse{}, fmt.Errorf("host %q answers at %s", peerGreeting.Host, l.address)
		}
	}
	peerGreeting, response, err := caller.exchangeLegacy(ctx, l.address, r)
	authenticated := err == nil && peerGreeting.Verdict == welcome
	l.legacyConfirmed.Store(authenticated && peerGreeting.Host == l.host)
	return peerGreeting, response, err
}

func (l *link) clientFor(caller Caller) *channelClient {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.client != nil {
		if l.client.caller == caller {
			return l.client
		}
		l.client.close()
	}
	l.client = newChannelClient(caller, l.address, l.host)
	return l.client
}

func (l *link) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.client != nil {
		l.client.close()
	}
}

// The caller holds g.mu.
func (g *Gossip) setLink(p process) {
	if l := g.links[p.host]; l != nil && l.process == p {
		return
	}
	g.removeLink(p.host)
	g.links[p.host] = &link{process: p}
}

// The caller holds g.mu.
func (g *Gossip) removeLink(host string) {
	if l := g.links[host]; l != nil {
		l.close()
		delete(g.links, host)
	}
}

func (g *Gossip) removeAllLinks() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for host := range g.links {
		g.removeLink(host)
	}
}
