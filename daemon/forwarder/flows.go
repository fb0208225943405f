package forwarder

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
	"headgate/internal/wakeup"
	"headgate/sync/backend/hostnet"
	"headgate/vip/conntrack"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// This file maintains the kernel's connection tracking entries ("flows") for the TCP and UDP services that the kernel forwards to pods. It
// deletes the flows that no longer fit their service. It also supports the flow replicator, which copies flows to the other hosts so that
// connections survive a failover. The exported methods implement conntracksync.Edge, the replicator's view of this process.

func (s *Services) maintainFlows(ctx context.Context) error {
	const minPause = 100 * time.Millisecond // Pause between rounds, because each may scan all connections.
	var replicating sync.WaitGroup
	defer replicating.Wait()
	startReplicator := sync.OnceFunc(func() { replicating.Go(func() { s.runFlowReplicator(ctx) }) })
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.changed:
		}
		if s.Replicator != nil && s.appliedState.Load().countInKernel() > 0 {
			startReplicator()
		}
		servicesChanged, addressesChanged := s.hasStaleFlows.Swap(false), s.hasOtherAddresses.Swap(false)
		if !servicesChanged && !addressesChanged {
			continue
		}
		local := localAddresses{}
		isStale := func(state *serviceState, f conntrack.Flow) bool {
			// A takeover alone must keep the copies for a service that this host has yet to learn of.
			return (servicesChanged && state.isStale(f)) || state.bypassesServiceHere(f, local.contains)
		}
		beforeDelete := func(f conntrack.Flow) {
			// On an address that this host has not just taken, any reply came from a local program, such as the stream process.
			if mayBeTakeover := addressesChanged || s.hasOtherAddresses.Load(); mayBeTakeover || !local.contains(f.Service.Addr()) {
				s.flowsBehind.learnFrom(f)
			}
		}
		began := time.Now()
		if err := s.deleteFlows(isStale, beforeDelete); err != nil {
			s.log.Warn("UDP flows may stay with pods that were removed", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(minPause + 2*time.Since(began)): // Spend at most a third of the time on scans.
		}
	}
}

// A host tracks the datagrams that it sends or forwards to another host's address without NAT. Once it has the address, they bypass the
// service.
func (s *Services) OnAddressesChange(owned []speaker.Address) {
	if len(owned) == 0 {
		return
	}
	for key, service := range s.appliedState.Load().services {
		if key.Transport == model.UDP && !service.Local {
			s.hasOtherAddresses.Store(true)
			wakeup.Send(s.changed)
			return
		}
	}
}

// localAddresses caches for one scan whether the kernel delivers an address locally, which is the rules' condition for NAT. That includes
// the addresses that this host drains or serves by BGP.
type localAddresses map[netip.Addr]bool

func (l localAddresses) contains(ip netip.Addr) bool {
	if _, known := l[ip]; !known {
		l[ip] = hostnet.IsLocal(ip)
	}
	return l[ip]
}

func (s *Services) runFlowReplicator(ctx context.Context) {
	for ctx.Err() == nil {
		s.replicationError.Store("")
		if err := s.Replicator.Run(ctx); err != nil {
			s.replicationError.Store(err.Error())
		}
		select {
		case <-ctx.Done():
		case <-time.After(networkCheckInterval):
		}
	}
}

func (s *Services) deleteFlows(isStale func(*serviceState, conntrack.Flow) bool, beforeDelete func(conntrack.Flow)) error {
	table, err := conntrack.Open()
	if err != nil {
		return err
	}
	defer table.Close()
	const anyMark = 0 // selects all flows, including those that headgate's rules did not create
	return table.DeleteFunc(anyMark, func(f conntrack.Flow) bool {
		if !isStale(s.appliedState.Load(), f) {
			return false
		}
		// Check again under the lock, because the flow may belong to a change that is being applied right now.
		s.mu.Lock()
		defer s.mu.Unlock()
		if !isStale(s.appliedState.Load(), f) {
			return false
		}
		beforeDelete(f)
		return true
	})
}

// isStale reports whether a flow must be deleted, so that its next packet is load-balanced again.
// An established TCP connection stays with its pod as long as its service exists.
func (ss *serviceState) isStale(f conntrack.Flow) bool {
	if ss.err != nil { // The last update has failed, so the kernel may have other services.
		return false
	}
	service := ss.serviceOf(f)
	if ss.outlivesItsGateway(f, service) {
		return true
	}
	if createdByOurRules := f.HasHeadgateMark; !createdByOurRules {
		isInbound := ss.edgeAddresses[f.Service.Addr()] && !ss.edgeAddresses[f.Client.Addr()]
		return isInbound && bypassesService(f, service)
	}
	if service == nil {
		isToEdgeAddress := ss.edgeAddresses[f.Service.Addr()]
		// The VIP may have been removed together with the service, and is then missing from edgeAddresses. Movable still recognizes a flow to a
		// VIP, because only such a flow uses its original destination as the source of NAT.
		isToVIP := f.Movable()
		return isToEdgeAddress || isToVIP
	}
	// The service still exists. Only UDP flows and unanswered TCP connection attempts can switch to another endpoint, and they must do so if
	// their endpoint was removed.
	canRebalance := f.Protocol == unix.IPPROTO_UDP || f.State == conntrack.SynSent
	return canRebalance && mustLeave(service, f.Backend)
}

// mustLeave reports whether the flows that can switch to another endpoint must do so. A lingering one may never answer a SYN.
func mustLeave(service *forward.Service, endpoint netip.AddrPort) bool {
	if service.Transport == model.TCP {
		return !service.HasPeer(endpoint)
	}
	return !service.KeepsFlowsTo(endpoint)
}

// bypassesServiceHere also covers clients on the edge hosts. While another host has the address, their entries must stay: a copy of the
// owner's entry would take their place, and both hosts would translate the flow.
func (ss *serviceState) bypassesServiceHere(f conntrack.Flow, isLocal func(netip.Addr) bool) bool {
	if ss.err != nil || f.HasHeadgateMark || !bypassesService(f, ss.serviceOf(f)) {
		return false
	}
	return ss.edgeAddresses[f.Service.Addr()] && isLocal(f.Service.Addr())
}

// outlivesItsGateway reports whether nginx has accepted a connection while its address belonged to a Gateway, and a Service has the address
// and port now. nginx would serve the Ingresses on that connection.
func (ss *serviceState) outlivesItsGateway(f conntrack.Flow, service *forward.Service) bool {
	usesNAT := service != nil && !service.Local && service.Direct == nil
	endsInNginx := f.Protocol == unix.IPPROTO_TCP && f.Backend == f.Service && slices.Contains(ss.ingressPorts, f.Service.Port())
	return usesNAT && endsInNginx && slices.Contains(ss.network.Pooled, f.Service.Addr())
}

// bypassesService reports whether a UDP client began to send before this host served it. The kernel then tracked the flow without NAT,
// and keeps doing so for as long as the client sends. The flow must be deleted, or the client would never reach a pod.
func bypassesService(f conntrack.Flow, service *forward.Service) bool {
	isForwarded := service != nil && !service.Local
	hasNoNAT := f.Backend == f.Service
	return isForwarded && f.Protocol == unix.IPPROTO_UDP && hasNoNAT
}

func (ss *serviceState) mayHaveStaleFlows(old *serviceState) bool {
	for key, before := range old.services {
		after := ss.services[key]
		if after == before {
			continue
		}
		if after == nil || after.Local != before.Local || losesEndpoints(before, after) {
			return true
		}
	}
	// Flows are also stale if they have bypassed the rules. That can happen before a service is added, after another program has flushed the
	// rules, and while the updates are failing.
	updatesRecovered := old.err != nil && ss.err == nil
	hasNewService := len(ss.services) > len(old.services)
	rulesWereFlushed := ss.flushes != old.flushes
	return hasNewService || rulesWereFlushed || updatesRecovered
}

func losesEndpoints(before, after *forward.Service) bool {
	isLost := func(a netip.AddrPort) bool { return !mustLeave(before, a) && mustLeave(after, a) }
	return slices.ContainsFunc(before.Lingering, isLost) ||
		slices.ContainsFunc(before.Peers, func(p forward.Peer) bool { return isLost(p.Address) })
}

func (ss *serviceState) serviceOf(f conntrack.Flow) *forward.Service {
	key := forward.Key{Address: f.Service, Transport: model.TCP}
	if f.Protocol == unix.IPPROTO_UDP {
		key.Transport = model.UDP
	}
	if s := ss.services[key]; s != nil {
		return s
	}
	wildcard := netip.IPv6Unspecified()
	if f.Service.Addr().Is4() {
		wildcard = netip.IPv4Unspecified()
	}
	key.Address = netip.AddrPortFrom(wildcard, f.Service.Port())
	return ss.services[key]
}

func (ss *serviceState) countInKernel() (n int) {
	for _, s := range ss.services {
		if !s.Local {
			n++
		}
	}
	return n
}

func (s *Services) Members() map[string]netip.Addr {
	alive := map[string]netip.Addr{}
	for _, m := range s.Speaker().Status().Members {
		if a := s.Group.AddressOf(string(m.Host)); m.Alive && a.IsValid() {
			alive[string(m.Host)] = a
		}
	}
	return alive
}

func (s *Services) Addresses() []netip.Addr {
	return slices.Collect(maps.Keys(s.appliedState.Load().vipOf))
}

// Owner returns the host that owns a shared address. servedHere is true if this host owns it, or has only just handed it over.
func (s *Services) Owner(a netip.Addr) (host string, servedHere bool) {
	const afterMove = 2 * time.Second // the time that the other machines on the network need to learn of the new owner
	name := s.appliedState.Load().vipOf[a]
	if name == "" {
		return "", false
	}
	status := s.Speaker().Status()
	for i := range status.VIPs {
		if v := &status.VIPs[i]; v.Name == name {
			gaveVIPUp := v.Reason == speaker.HandedOver || v.Reason == speaker.ProxyNotReady
			justHandedOver := gaveVIPUp && status.Time.Sub(v.Since) < afterMove
			return string(v.Owner), v.State == speaker.Active || justHandedOver
		}
	}
	return "", false
}

func (s *Services) IgnoresCopy(f conntrack.Flow) bool {
	return s.appliedState.Load().ignoresCopy(f) || s.flowsBehind.contains(f.Key)
}

func (s *Services) WithholdsCopy(key conntrack.Key) bool { return s.flowsBehind.contains(key) }

// ignoresCopy reports whether this host would delete the copy, or is the flow's client. A client's own entry keeps copies out, but a
// takeover deletes that entry for UDP. With the copy, both hosts would translate the flow, and the client would get no replies.
func (ss *serviceState) ignoresCopy(f conntrack.Flow) bool {
	f.HasHeadgateMark = true
	return f.Protocol == unix.IPPROTO_UDP && (ss.isStale(f) || slices.Contains(ss.ownAddresses, f.Client.Addr()))
}

func (s *Services) FlowsCopiedTo(host election.Host) bool {
	return s.Replicator == nil || s.Replicator.HasCopiedTo(string(host))
}

func (s *Services) Keys() [][]byte { return s.Group.Keys() }
