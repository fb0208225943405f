package vipd

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/conntrack"
	"headgate/vip/speaker"
)

// followFlows deletes the flows that a change has outdated, and starts the copier with the first service that the kernel forwards.
func (s *services) followFlows(ctx context.Context) error {
	const gap = 100 * time.Millisecond // each round may list all connections
	var copying sync.WaitGroup
	defer copying.Wait()
	start := sync.OnceFunc(func() { copying.Go(func() { s.copyFlows(ctx) }) })
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.changed:
		}
		if s.copier != nil && s.served.Load().inKernel() > 0 {
			start()
		}
		if !s.outdated.Swap(false) {
			continue
		}
		began := time.Now()
		if err := s.deleteFlows(); err != nil {
			s.log.Warn("UDP flows may stay with pods that were removed", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(gap + 2*time.Since(began)):
		}
	}
}

func (s *services) copyFlows(ctx context.Context) {
	for ctx.Err() == nil {
		s.copyError.Store("")
		if err := s.copier.Run(ctx); err != nil {
			s.copyError.Store(err.Error())
		}
		select {
		case <-ctx.Done():
		case <-time.After(siteCheck):
		}
	}
}

func (s *services) deleteFlows() error {
	table, err := conntrack.Open(s.p.throttle.yield)
	if err != nil {
		return err
	}
	defer table.Close()
	return table.DeleteFunc(0, func(f conntrack.Flow) bool {
		if !s.served.Load().outdates(f) {
			return false
		}
		s.mu.Lock() // the flow may belong to a change that is just being applied
		defer s.mu.Unlock()
		return s.served.Load().outdates(f)
	})
}

// outdates reports whether a flow has to start over. Established TCP connections stay with their pod while their service exists.
func (v *served) outdates(f conntrack.Flow) bool {
	s := v.serviceOf(f)
	switch {
	case v.err != nil:
		return false
	case !f.Marked: // it began before its service, and would bypass it for as long as the client sends
		return s != nil && !s.Local && f.Protocol == unix.IPPROTO_UDP && f.Peer == f.Service && v.own[f.Service.Addr()] && !v.own[f.Client.Addr()]
	case s == nil:
		return v.own[f.Service.Addr()] || f.Movable()
	}
	return (f.Protocol == unix.IPPROTO_UDP || f.State == conntrack.SynSent) && !s.KeepsFlowsTo(f.Peer)
}

// mayOutdate reports whether the change from old can have outdated a flow.
func (v *served) mayOutdate(old *served) bool {
	for key, before := range old.services {
		s := v.services[key]
		if s != before && (s == nil || s.Local != before.Local || losesAddresses(before, s)) {
			return true
		}
	}
	return len(v.services) > len(old.services) || v.flushes != old.flushes || old.err != nil && v.err == nil
}

func losesAddresses(before, next *forward.Service) bool {
	return !slices.Equal(before.BypassedNodePorts, next.BypassedNodePorts) ||
		slices.ContainsFunc(before.Peers, func(p forward.Peer) bool { return !next.Has(p.Address) })
}

func (v *served) serviceOf(f conntrack.Flow) *forward.Service {
	key := forward.Key{Address: f.Service, Transport: model.TCP}
	all := netip.IPv6Unspecified()
	if f.Protocol == unix.IPPROTO_UDP {
		key.Transport = model.UDP
	}
	if s := v.services[key]; s != nil {
		return s
	}
	if f.Service.Addr().Is4() {
		all = netip.IPv4Unspecified()
	}
	key.Address = netip.AddrPortFrom(all, f.Service.Port())
	return v.services[key]
}

func (v *served) inKernel() (n int) {
	for _, s := range v.services {
		if !s.Local {
			n++
		}
	}
	return n
}

// Members implements flowsync.Edge.
func (s *services) Members() map[string]netip.Addr {
	alive := map[string]netip.Addr{}
	for _, m := range s.p.speaker.Status().Members {
		if a := s.p.members.address(string(m.Host)); m.Alive && a.IsValid() {
			alive[string(m.Host)] = a
		}
	}
	return alive
}

// Addresses implements flowsync.Edge.
func (s *services) Addresses() []netip.Addr { return slices.Collect(maps.Keys(s.served.Load().vipOf)) }

// Owner implements flowsync.Edge.
func (s *services) Owner(a netip.Addr) (host string, carried bool) {
	const afterMove = 2 * time.Second // until all neighbours have heard of the new owner
	name := s.served.Load().vipOf[a]
	if name == "" {
		return "", false
	}
	status := s.p.speaker.Status()
	for i := range status.VIPs {
		if v := &status.VIPs[i]; v.Name == name {
			gave := (v.Reason == speaker.HandedOver || v.Reason == speaker.ProxyNotReady) && status.Time.Sub(v.Since) < afterMove
			return string(v.Owner), v.State == speaker.Active || gave
		}
	}
	return "", false
}

// Keys implements flowsync.Edge.
func (s *services) Keys() [][]byte { return s.p.keys.labelled("flows") }
