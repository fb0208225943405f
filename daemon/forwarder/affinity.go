package forwarder

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/conntrack"
	"headgate/vip/nat"
)

// This file replicates sessionAffinity: ClientIP between the edge hosts. The kernel forwards the ports of Services, and stores a binding
// from each client IP to its pod (the "peer"). s.appliedState holds the ports that are currently forwarded.

// Bindings returns the bindings of the addresses that this host serves. The package conntracksync copies them to the other hosts, so that
// clients keep their pods after a failover.
func (s *Services) Bindings() (all []conntrack.Flow, errs error) {
	state := s.appliedState.Load()
	for key, service := range state.services {
		if !nat.HasAffinity(service) {
			continue
		}
		ip := key.Address.Addr()
		// A port on 0.0.0.0 or :: has one list of bindings for all virtual IPs (VIPs). Attribute that list to the first VIP of the same IP
		// family, so that the owner of this VIP sends it.
		if ip.IsUnspecified() {
			sameFamily := func(a netip.Addr) bool { return a.Is4() == ip.Is4() }
			if at := slices.IndexFunc(state.network.VIPs, sameFamily); at >= 0 {
				ip = state.network.VIPs[at]
			}
		}
		// Skip the addresses that another host owns. An ECMP address is never skipped, because all hosts serve it at once.
		if _, servedHere := s.Owner(ip); !servedHere && !s.isECMP(ip) {
			continue
		}
		protocol := uint8(unix.IPPROTO_TCP)
		if key.Transport == model.UDP {
			protocol = unix.IPPROTO_UDP
		}
		bindings, err := nat.Bindings(service)
		errs = errors.Join(errs, err)
		for client, b := range bindings {
			// The replication only transports connection tracking entries (flows). So describe the binding as a flow whose client has port 0.
			all = append(all, conntrack.Flow{
				Key:     conntrack.Key{Protocol: protocol, Client: netip.AddrPortFrom(client, 0), Service: netip.AddrPortFrom(ip, key.Address.Port())},
				Backend: b.Peer, TimeoutSeconds: uint32(b.ExpiresIn / time.Second),
			})
		}
	}
	return all, errs
}

// Bind stores the bindings that another host has sent. Each key names a client and a service, and its value is the pod.
func (s *Services) Bind(peers map[conntrack.Key]netip.AddrPort) (errs error) {
	state := s.appliedState.Load()
	rebindingsByService := map[*forward.Service][]nat.Rebinding{}
	for key, peer := range peers {
		if service := state.serviceOf(conntrack.Flow{Key: key}); nat.HasAffinity(service) {
			rebindingsByService[service] = append(rebindingsByService[service], nat.Rebinding{Client: key.Client.Addr(), To: peer})
		}
	}
	for service, list := range rebindingsByService {
		// To replace a binding, the kernel update needs the client's current pod, which is zero for a new client.
		current, err := nat.Bindings(service)
		for i := range list {
			list[i].From = current[list[i].Client].Peer
		}
		for batch := range slices.Chunk(list, nat.MaxRebindings) {
			if err == nil {
				err = s.rebind(service.Key, batch)
			}
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// rebind holds the lock, so that no client is bound to a pod that is being removed concurrently.
func (s *Services) rebind(key forward.Key, list []nat.Rebinding) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if service := s.appliedState.Load().services[key]; nat.HasAffinity(service) {
		return nat.Rebind(service, list)
	}
	return nil
}
