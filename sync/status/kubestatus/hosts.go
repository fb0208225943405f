package kubestatus

import (
	"maps"
	"reflect"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
)

// HostAddress is the state of an address of publish.hosts. With the zero value, nothing is known yet.
type HostAddress struct {
	// IsUnwanted is set while clients should be sent to other hosts.
	IsUnwanted bool
	// IsSettled is set once IsUnwanted has lasted. Until then, each status keeps what it has. So the statuses are the only memory, and a
	// restart or a new leader changes nothing.
	IsSettled bool
	// Host is "" for this host.
	Host string
}

// Hosts describes the hosts of the group. It is immutable.
type Hosts struct {
	// Addresses has an entry for each address of publish.hosts, in its canonical notation.
	Addresses map[string]HostAddress
	// TakenPorts has, for the other hosts, the ports of Services that another program holds there.
	TakenPorts map[string][]compose.Port
}

// SetHosts makes the statuses follow the hosts. It does not wait for any write.
func (w *Writer) SetHosts(hosts Hosts) {
	w.mu.Lock()
	// A reload may have changed publish.hosts since the caller read it.
	hosts.Addresses = statesOf(slices.Collect(maps.Keys(w.hosts.Addresses)), hosts.Addresses)
	isChanged := !reflect.DeepEqual(hosts, w.hosts)
	w.hosts = hosts
	w.ingressesUpToDate = w.ingressesUpToDate && !isChanged
	w.mu.Unlock()
	if isChanged {
		w.wakeLoop()
		w.gateways.requestFullResync()
	}
}

func statesOf(addresses []string, known map[string]HostAddress) map[string]HostAddress {
	states := map[string]HostAddress{}
	for _, a := range addresses {
		states[a] = known[a]
	}
	return states
}

func (w *Writer) currentHosts() Hosts {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.hosts
}

// withoutWithdrawn returns those of the addresses that belong into a status which now has the addresses in current. It returns at least one
// of them, because external-dns deletes the records of an empty status.
func withoutWithdrawn[T any](hosts Hosts, addresses, current []T, textOf func(T) string) []T {
	if len(hosts.Addresses) == 0 {
		return addresses
	}
	has := func(list []T, a T) bool {
		return slices.ContainsFunc(list, func(other T) bool { return textOf(other) == textOf(a) })
	}
	isNewStatus := !slices.ContainsFunc(addresses, func(a T) bool { return has(current, a) })
	isUnwanted := func(a T) bool { return hosts.Addresses[textOf(a)].IsUnwanted }
	isWithdrawn := func(a T) bool {
		state, isFollowed := hosts.Addresses[textOf(a)]
		if isFollowed && !state.IsSettled && !isNewStatus {
			return !has(current, a)
		}
		return state.IsUnwanted
	}
	for _, drops := range []func(T) bool{isWithdrawn, isUnwanted} {
		if left := slices.DeleteFunc(slices.Clone(addresses), drops); len(left) > 0 {
			return left
		}
	}
	return addresses
}

func textOfEntry(entry networkingv1.IngressLoadBalancerIngress) string {
	return entry.IP + entry.Hostname
}

// isPartOf reports whether a status is the list of addresses, less some that may have been withdrawn.
func (h Hosts) isPartOf(status, addresses []networkingv1.IngressLoadBalancerIngress) bool {
	complete := slices.Clone(status)
	for _, a := range addresses {
		if _, isFollowed := h.Addresses[textOfEntry(a)]; isFollowed {
			complete = append(complete, a)
		}
	}
	return len(status) > 0 && sameAddresses(complete, addresses)
}
