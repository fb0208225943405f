package gossip

import (
	"context"
	"errors"
	"sync"
)

var errNoMember = errors.New("it is not in the group")

// process identifies one run of the headgate process on another edge host (a member), as its gossip metadata describes it.
type process struct {
	host     string
	address  string
	instance uint64 // a random number that changes with each restart
}

// link sends requests to one member. A member that restarts gets a new link.
type link struct {
	process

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
	if Topic(r.Op) == TopicConnectivityTest {
		// Use a new connection for this topic. `headgate doctor` checks firewalls with it, and an established connection would hide a port
		// that has been closed since.
		client := newChannelClient(caller, l.address, l.host)
		defer client.close()
		return client.exchange(ctx, r)
	}
	return l.clientFor(caller).exchange(ctx, r)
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
