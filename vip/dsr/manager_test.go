package dsr

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/reach"
)

var (
	portKey      = forward.Key{Address: netip.MustParseAddrPort("[2001:db8::1]:25"), Transport: model.TCP}
	nodeA, nodeB = netip.MustParseAddr("2001:db8::50"), netip.MustParseAddr("2001:db8::51")
)

// group simulates edge hosts that serve one port with direct server return (DSR). It replaces their gossip and their kernels.
type group struct {
	t             *testing.T
	mu            sync.Mutex
	hosts         map[string]*host
	network       *fakeNetwork  // nil if the hosts should not probe the nodes
	responseDelay time.Duration // applies to the requests of hosts that are started afterwards
}

type host struct {
	*Manager
	mu           sync.Mutex
	requestedDSR *forward.Direct        // the DSR settings of the service; nil turns DSR off
	attachment   NetworkAttachment      // the networks to which the host is directly connected
	editService  func(*forward.Service) // nil, or changes the service before each Adapt
	flows        []Flow                 // the kernel's flow table
	kernel       kernel
}

// kernel holds the rules that a host has installed for the port.
type kernel struct {
	direct     *forward.Direct // the DSR rules, or nil if there are none; its Nodes get the new flows
	pins       *Pins
	masquerade bool
}

func (h *host) installed() kernel {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.kernel
}

// apply calls change, and then recomputes and installs the host's rules, as the VIP process does.
func (h *host) apply(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
	services := map[forward.Key]*forward.Service{portKey: {Key: portKey, Direct: h.requestedDSR}}
	if h.editService != nil {
		h.editService(services[portKey])
	}
	pinsByPort := h.Adapt(services, func(*forward.Service) NetworkAttachment { return h.attachment })
	h.kernel.pins = pinsByPort[portKey]
	h.kernel.masquerade = services[portKey].Masquerade
	h.kernel.direct = services[portKey].Direct
	h.MarkInstalled()
}

func (g *group) hostNamed(name string) *host {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.hosts[name]
}

func (g *group) others(except string) map[string]*host {
	g.mu.Lock()
	defer g.mu.Unlock()
	others := maps.Clone(g.hosts)
	delete(others, except)
	return others
}

func (g *group) start(name string, requested *forward.Direct) *host {
	h := &host{requestedDSR: requested}
	delay := g.responseDelay
	if g.network != nil {
		// Attach the host to the fake network. Its interface is named after the host, so that fakeNetwork can tell who sends a probe.
		h.attachment.Networks = []reach.Network{{Prefix: lan, Interface: name, Source: ownAddress}}
		h.editService = addControlPods
	}
	h.Manager = New(Config{
		Host: name, PathProber: g.network,
		Members: func() map[string]string {
			metadata := map[string]string{}
			for otherName, other := range g.others(name) {
				metadata[otherName] = "vip=7947 " + other.Metadata() // real gossip metadata also has entries that do not concern DSR
			}
			return metadata
		},
		Call: func(_ context.Context, recipient string, request []byte) ([]byte, error) {
			time.Sleep(delay) // synctest's fake clock
			response, err := g.hostNamed(recipient).HandleRequest(request)
			if len(response) > 32<<10 { // the size limit of a gossip query
				g.t.Errorf("an answer has %d bytes", len(response))
			}
			return response, err
		},
		Flows: func(forward.Key) ([]Flow, error) {
			h.mu.Lock()
			defer h.mu.Unlock()
			return h.flows, nil
		},
		Changed:         func(context.Context) { h.apply(func() {}) }, // reinstalls the rules
		MetadataChanged: func() {}, Log: slog.New(slog.DiscardHandler),
	})
	h.apply(func() {})
	g.mu.Lock()
	defer g.mu.Unlock()
	g.hosts[name] = h
	go func() { _ = h.Run(g.t.Context()) }()
	return h
}

func advanceTime(d time.Duration) {
	synctest.Sleep(d)
}

func dsrTo(node netip.Addr) *forward.Direct {
	return &forward.Direct{On: true, Nodes: []forward.Peer{{Address: netip.AddrPortFrom(node, 0), Weight: 1}}}
}

// Host a has 5,000 flows on nodeA when the service moves to nodeB. Host b must get a pin for each of them, and the pins must be renewed
// until the flows end.
func TestPinsAreSharedAndLastAsLongAsTheirFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const flowCount = 5000
		const highestFlowHash = ClientBit - 1 // A flow is identified by a hash of 31 bits. ClientBit is the 32nd bit.
		g := &group{t: t, hosts: map[string]*host{}}
		a, b := g.start("a", dsrTo(nodeA)), g.start("b", dsrTo(nodeB))
		advanceTime(2 * time.Second)
		a.apply(func() {
			a.requestedDSR = dsrTo(nodeB)
			a.flows = []Flow{{Hash: 0, Node: nodeB, ExpiresIn: time.Minute}} // this flow is already on the new node, and needs no pin
			for i := range uint32(flowCount) {
				a.flows = append(a.flows, Flow{Hash: highestFlowHash - i, Node: nodeA, ExpiresIn: time.Minute})
			}
		})
		// The fake flow table keeps reporting one more minute, as it would for active flows. So the pins must still exist after two minutes.
		for _, wait := range []time.Duration{3 * time.Second, 2 * time.Minute} {
			advanceTime(wait)
			pins := b.installed().pins
			if pins == nil || len(pins.Nodes) != flowCount {
				t.Fatalf("after %s, the other host has not installed %d pins; it knows %d", wait, flowCount, b.PinCount())
			}
			if node := pins.Nodes[highestFlowHash]; node != nodeA {
				t.Fatalf("after %s, a pin leads to %s, want %s", wait, node, nodeA)
			}
		}
		// DSR is turned off, and the flows end. The rules must stay until the pins have expired.
		a.apply(func() { a.requestedDSR, a.flows = nil, nil })
		rules := a.installed().direct
		if servesOnlyOldFlows := rules != nil && len(rules.Nodes) == 0; !servesOnlyOldFlows {
			t.Errorf("open connections lose their rules, or new ones use them: %+v", a.installed().direct)
		}
		advanceTime(2 * time.Minute)
		if a.PinCount()+b.PinCount() > 0 || b.installed().pins != nil {
			t.Errorf("pins are left: %d and %d stored, %v installed", a.PinCount(), b.PinCount(), b.installed().pins)
		}
		if a.installed().direct != nil {
			t.Errorf("DSR rules are left: %+v", a.installed().direct)
		}
		if a.Metadata() != "" {
			t.Errorf("gossip metadata is left: %q", a.Metadata())
		}
	})
}

// A new host fetches the pins over a slow connection. At the first moment that it reports them as synced, its kernel must have them.
func TestPinsSyncedWaitsUntilPinsAreInstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &group{t: t, hosts: map[string]*host{}}
		a := g.start("a", dsrTo(nodeA))
		a.apply(func() {
			a.requestedDSR = dsrTo(nodeB)
			a.flows = []Flow{{Hash: 1, Node: nodeA, ExpiresIn: time.Hour}}
		})
		advanceTime(2 * time.Second)
		g.responseDelay = time.Second / 3
		b := g.start("b", dsrTo(nodeB))
		for waited := time.Duration(0); !b.PinsSynced(); waited += time.Millisecond {
			advanceTime(time.Millisecond)
			if waited > offerGracePeriod { // 10 s, which only serves as a timeout here
				t.Fatal("the new host never reports its pins as synced")
			}
		}
		if pins := b.installed().pins; pins == nil || pins.Nodes[1] != nodeA {
			t.Errorf("the pins are reported as synced, but the kernel has %v", pins)
		}
	})
}

// A host "offers" a port by announcing that it can serve the port with DSR. DSR stays off until all hosts do so, and a host with an older
// release never does. After offerGracePeriod (10 s), the other hosts name that host as the obstacle in their Verdict about the port.
func TestAHostThatOffersNothingHoldsTheGroupBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &group{t: t, hosts: map[string]*host{}}
		// Host "old" knows nothing of DSR. Host "a" has DSR settings without On, so it only tests whether DSR is possible.
		old, a := g.start("old", nil), g.start("a", &forward.Direct{})
		advanceTime(2 * time.Second)
		a.apply(func() { a.requestedDSR = dsrTo(nodeB) })
		if len(a.Verdicts()) > 0 || a.installed().direct != nil {
			t.Errorf("got %+v and %+v, want no verdict and no rules during the grace period", a.Verdicts(), a.installed().direct)
		}

		advanceTime(2 * offerGracePeriod)
		if !strings.Contains(a.Verdicts()[portKey].Obstacle, "edge host old does not offer direct server return") {
			t.Errorf("got %+v, want an obstacle that names the old host", a.Verdicts())
		}

		old.apply(func() { old.requestedDSR = dsrTo(nodeB) })
		advanceTime(3 * time.Second)
		if !a.Verdicts()[portKey].Ready || a.installed().direct == nil {
			t.Errorf("got %+v and %+v, want DSR once all hosts offer it", a.Verdicts(), a.installed().direct)
		}
	})
}
