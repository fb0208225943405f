package gossip

import (
	"net"
	"sync"
	"time"
)

// spreadInterval is the pause before each ping of spread.
const spreadInterval = 25 * time.Millisecond

// spread calls a function of memberlist that broadcasts news of this host and waits until that was sent. Meanwhile it pings the members, because
// each ping carries the waiting broadcasts. memberlist's own rounds are a second apart, so that an idle host sleeps.
func (g *Gossip) spread(broadcast func(timeout time.Duration) error) error {
	sent := make(chan struct{})
	var pings sync.WaitGroup
	defer pings.Wait()
	defer close(sent)
	for _, m := range g.Members() {
		if m.Name == g.cfg.Host {
			continue
		}
		pings.Go(func() {
			for {
				select {
				case <-sent:
					return
				case <-time.After(spreadInterval):
					_, _ = g.list.Ping(m.Name, net.UDPAddrFromAddrPort(m.Address)) // the probes judge a member that does not answer
				}
			}
		})
	}
	return broadcast(leaveLimit)
}
