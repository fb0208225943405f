package dsr

import (
	"testing"
	"testing/synctest"
	"time"

	"headgate/gateway/forward"
)

func expectNATFromHost(t *testing.T, step string, h *host) {
	t.Helper()
	if k := h.installed(); !k.masquerade || (k.direct != nil && len(k.direct.Nodes) > 0) {
		t.Errorf("%s: got %+v with masquerade %t, want NAT from the host's address", step, k.direct, k.masquerade)
	}
}

func TestDSRWaitsForTheNodes(t *testing.T) {
	for name, c := range map[string]struct {
		network conditions
		wait    time.Duration
	}{
		"until they answer":                        {conditions{}, 2 * time.Second},
		"for some seconds if no probe is possible": {conditions{hasNetworkPolicy: true}, nodeDelay + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := &group{t: t, hosts: map[string]*host{}, network: &fakeNetwork{conditions: conditions{nodeWithoutRules: nodeB}}}
				requested := probedDSR(nodeA, nodeB)
				requested.On = false
				h := g.start("a", requested)
				advanceTime(time.Minute)
				if v := h.Verdicts()[portKey]; !v.Ready || !v.Starting || h.installed().masquerade {
					t.Errorf("before the status changes: got %+v, %+v", v, h.installed())
				}
				h.apply(func() { h.requestedDSR = probedDSR(nodeA, nodeB) })
				advanceTime(1500 * time.Millisecond)
				expectNATFromHost(t, "one node has no rule yet", h)
				if !h.Verdicts()[portKey].Starting {
					t.Error("the verdict hides that the port still uses NAT")
				}
				g.network.set(c.network)
				advanceTime(c.wait)
				expectNodes(t, []*host{h}, "", nodeA, nodeB)
				if h.Verdicts()[portKey].Starting {
					t.Error("the port is still starting")
				}
			})
		})
	}
}

func TestAHostThatStartsDuringDSRDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &group{t: t, hosts: map[string]*host{}, network: &fakeNetwork{}}
		expectNodes(t, []*host{g.start("a", probedDSR(nodeA))}, "", nodeA)
	})
}

func TestNATKeepsTheHostsAddressUntilTheNodesHaveDroppedTheServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &group{t: t, hosts: map[string]*host{}}
		h := g.start("a", dsrTo(nodeA))
		h.apply(func() { h.requestedDSR, h.editService = nil, func(s *forward.Service) { s.Masquerade = true } })
		advanceTime(time.Minute)
		h.apply(func() { h.editService = nil })
		advanceTime(nodeDelay - time.Second)
		expectNATFromHost(t, "the ipMode has just become Proxy", h)
		advanceTime(3 * time.Second)
		if h.installed().masquerade || len(h.Verdicts()) > 0 {
			t.Errorf("got %+v and %+v, want plain NAT", h.installed(), h.Verdicts())
		}
	})
}
