package healthcheck

import (
	"fmt"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/internal/sorted"
	"headgate/test/kit/script"
)

// manyPeers returns count endpoint addresses in the network 10.<network>.0.0/16.
func manyPeers(network, count int) []string {
	var peers []string
	for i := range count {
		peers = append(peers, fmt.Sprintf("10.%d.%d.%d:80", network, i/250, i%250))
	}
	return peers
}

// The namespaces aaa and aab each have far more slow endpoints than the concurrency limit allows. The single endpoint of the namespace
// shop must still be checked on time, although aaa checks the same endpoint.
// These tests use a fake clock, which script.After advances. Upstream IDs have the form "namespace/service/port".
func TestSlowPeersOfOneNamespaceDelayNobodyElse(t *testing.T) {
	inBubble(t, Config{Concurrency: 16}, func(c *Checker, s peersInPlay) {
		s.Slow(8 * time.Second) // every check takes this long
		often := tcp()
		often.Interval = 10 * time.Second
		c.Want(sorted.Of(
			check("aaa/s/80", often, append(manyPeers(1, 400), "10.9.0.1:80")...), check("aab/s/80", often, manyPeers(2, 400)...),
			check("shop/s/80", often, "10.9.0.1:80"),
		))
		script.After(5 * time.Minute)
		asked := s.times("10.9.0.1:80")
		if len(asked) < 14 { // each takes 8 s, and the next one is due 10 s later
			t.Errorf("the peer was asked %d times in five minutes, at %v", len(asked), asked)
		}
		// The total limit is twice Concurrency. Two busy namespaces get about a third of it each.
		if _, most := s.Running(); most > 32 || most < 20 {
			t.Errorf("%d checks at once", most)
		}
		if got := fmt.Sprint(c.Delayed()); got != "[aaa aab]" {
			t.Errorf("delayed namespaces: %s", got)
		}
		s.Slow(0)
		script.After(2 * delayMemory)
		if got := c.Delayed(); len(got) > 0 {
			t.Errorf("delayed although all peers answer at once: %v", got)
		}
	})
}

// If an endpoint is removed while its check waits for a free slot, that check must not run later.
func TestWaitingChecksAreForgotten(t *testing.T) {
	inBubble(t, Config{Concurrency: 2}, func(c *Checker, s peersInPlay) {
		s.Slow(20 * time.Second)
		c.Want(sorted.Of(check("n/s/80", tcp(), manyPeers(1, 30)...)))
		script.After(15 * time.Second)
		if late := c.Stats().Late; late == 0 {
			t.Error("nothing is late")
		}
		c.Want(sorted.List[*compose.Check]{})
		before := len(s.Asked())
		script.After(5 * time.Minute)
		if after := len(s.Asked()); after != before {
			t.Errorf("%d peers were asked, and %d in the end", before, after)
		}
	})
}
