// Package nat makes the kernel forward TCP and UDP services: it keeps one nftables table for each address family, and the settings
// that forwarding needs, equal to what is desired. It changes no table of others, and leaves that one in place when the process ends.
// The VIP process runs it; docs/design/0015-kernel-path.md explains the rules.
package nat

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/internal/statefile"
	"headgate/vip/drain"
	"headgate/vip/nfnetlink"
)

// TableName is that of both tables.
const TableName = "headgate_services"

// Network is what the rules need to know of the host. It is never changed once it is made.
type Network struct {
	Links []net.Interface
	// Pooled are the service addresses, on which all other ports are closed, and VIPs the configured ones.
	Pooled, VIPs []netip.Addr
	// Routed are those of them that BGP announces, and Spread those that all hosts announce at once.
	Routed, Spread []netip.Addr
	// Unanswered are routed addresses in a network of the host. Peers would ask for them by ARP in vain, so they see the host's address.
	Unanswered []netip.Addr
	// Returns say where peers see these as source address. Elsewhere they see the host's.
	Returns []Return
}

// Return says that the peers behind an interface can reply to the shared addresses in a network. The zero value means all of both.
type Return struct {
	Interface string
	Network   netip.Prefix
	// Routed stands for the routed addresses, in place of a network.
	Routed bool
}

// Rules is the kernel's state, for one goroutine at a time. All calls must come from one network namespace.
type Rules struct {
	file    string
	reader  *nfnetlink.Socket
	tables  []*table
	anchors []*table
	changes changes
	// What each family was last configured for.
	network  [2]*Network
	forwards [2]bool
}

// Open changes nothing yet. The file remembers which settings were changed, and must not outlive a reboot. rest is called between small
// pieces of work that may be many. The caller closes the Rules.
func Open(file string, rest func()) (*Rules, error) {
	c, err := statefile.Read(file, statefile.JSON[changes])
	if err != nil {
		return nil, err
	}
	r := &Rules{file: file, changes: c}
	if r.reader, err = nfnetlink.Open(); err != nil {
		return nil, err
	}
	inherited := drain.Addresses()
	for _, f := range families() {
		t := &table{family: f, rest: rest, reader: r.reader, kept: map[string]bool{}}
		t.keep(inherited...)
		r.tables, r.anchors = append(r.tables, t), append(r.anchors, newAnchor(t))
	}
	return r, nil
}

// Close leaves everything in the kernel but the anchors.
func (r *Rules) Close() {
	for _, t := range slices.Concat(r.tables, r.anchors) {
		t.close()
	}
	r.reader.Close()
}

// Intact reports whether the tables are still there. If not, the next Apply writes them again.
func (r *Rules) Intact() bool {
	intact := true
	for _, t := range r.tables {
		if t.conn != nil && !t.intact() {
			t.close()
			intact = false
		}
	}
	return intact
}

// Apply writes what differs; the services must have passed their Check. It looks at the kernel's settings only if n is another one than
// the last time. A family without services and service addresses has no table, and its settings are restored.
func (r *Rules) Apply(services map[forward.Key]*forward.Service, n *Network) error {
	var errs []error
	for i, t := range r.tables {
		if err := r.apply(i, services, n); err != nil {
			t.close()
			r.network[i] = nil
			errs = append(errs, fmt.Errorf("nftables table %s %s: %w", familyName(uint8(t.table.Family)), TableName, err))
		} else if !r.forwards[i] || r.anchors[i].hold(services, n) != nil {
			r.anchors[i].close() // the services work without it, and the next Apply tries again
		}
	}
	if r.changes.Liberal && r.forwards == [2]bool{} && len(errs) == 0 {
		r.changes.Liberal = false
		return errors.Join(setSysctl(liberalKey, "0"), r.changes.store(r.file))
	}
	return errors.Join(errs...)
}

func (r *Rules) apply(i int, services map[forward.Key]*forward.Service, n *Network) error {
	t := r.tables[i]
	needed := slices.ContainsFunc(n.Pooled, t.has)
	forwards := false
	for key, s := range services {
		if t.has(key.Address.Addr()) {
			needed = true
			forwards = forwards || !s.Local
		}
		if s.Local {
			t.keep(key.Address.Addr())
		}
	}
	// Connections of a service that has changed to a process are still forwarded.
	forwards = forwards || needed && (r.forwards[i] || !r.changes.Guards[i].equal(guard{}))
	stale := r.network[i] != n || r.forwards[i] != forwards || needed != (t.conn != nil)
	r.network[i] = n
	r.forwards[i] = forwards
	switch {
	case !needed && !stale:
		return nil
	case !needed:
		return r.withdraw(i, n)
	case stale:
		if err := r.configure(i, n); err != nil {
			return err
		}
	}
	t.fill(keptSet, t.kept)
	return t.update(services)
}

func (t *table) keep(addresses ...netip.Addr) {
	for _, a := range addresses {
		if t.has(a) && !a.IsUnspecified() {
			t.kept[string(a.AsSlice())] = true
		}
	}
}

// configure writes all but the services. Forwarding is turned on only once the rules restrict it.
func (r *Rules) configure(i int, n *Network) error {
	t := r.tables[i]
	next := r.changes
	fresh := t.conn == nil
	if fresh {
		if err := t.open(); err != nil {
			return err
		}
	}
	t.fillAddresses(n)
	routed := t.runs(n, n.Routed)
	spread := t.runs(n, n.Spread)
	unanswered := t.runs(n, n.Unanswered)
	respread := fresh || !slices.Equal(t.spread, spread)
	if respread || !slices.Equal(t.returns, n.Returns) || !slices.Equal(t.routed, routed) || !slices.Equal(t.unanswered, unanswered) {
		t.returns = n.Returns
		t.routed = routed
		t.spread = spread
		t.unanswered = unanswered
		t.writeMovable()
		t.writeSource(n.Returns)
	}
	routing := sourceRouting{networks: t.sourceRouted}
	if r.forwards[i] {
		next.Guards[i] = t.switches().needed(next.Guards[i], n.Links)
		if plan, err := t.sourceRouting(n); err == nil { // otherwise SettingsChanged finds the difference
			routing = plan
		}
	}
	if respread || !t.guard.equal(next.Guards[i]) || !slices.Equal(t.sourceRouted, routing.networks) {
		t.guard = next.Guards[i]
		t.sourceRouted = routing.networks
		t.writeMarks()
		t.writeForward(t.guard)
	}
	if err := t.commit(); err != nil {
		return err
	}
	if fresh {
		t.handle = t.identity()
	}
	if !r.forwards[i] {
		return nil
	}
	next.Liberal = next.Liberal || sysctl(liberalKey) == "0"
	if next.Liberal != r.changes.Liberal || !t.guard.equal(r.changes.Guards[i]) {
		if err := next.store(r.file); err != nil {
			return err
		}
		r.changes = next
	}
	return errors.Join(setSysctl(liberalKey, "1"), t.switches().turn(t.guard, n.Links, "1"), routing.apply())
}

func (t *table) fillAddresses(n *Network) {
	pooled := map[string]bool{}
	shared := map[string]bool{}
	for i, a := range slices.Concat(n.Pooled, n.VIPs) {
		if !t.has(a) {
			continue
		}
		key := string(a.AsSlice())
		if shared[key] = true; i < len(n.Pooled) {
			pooled[key] = true
		}
	}
	hardware := map[string]bool{}
	for _, l := range n.Links {
		if len(l.HardwareAddr) == int(nftables.TypeEtherAddr.Bytes) {
			hardware[string(l.HardwareAddr)] = true
		}
	}
	t.fill(hardwareSet, hardware)
	t.fill(pooledSet, pooled)
	t.fill(sharedSet, shared)
	t.keep(n.VIPs...)
	t.fill(keptSet, t.kept)
}

// withdraw turns forwarding off before it removes the rules that restrict it.
func (r *Rules) withdraw(i int, n *Network) error {
	t := r.tables[i]
	if old := r.changes.Guards[i]; !old.equal(guard{}) {
		s := t.switches()
		if err := s.turn(s.needed(old, n.Links), n.Links, "0"); err != nil {
			return err
		}
		r.changes.Guards[i] = guard{}
		if err := r.changes.store(r.file); err != nil {
			return err
		}
	}
	t.sourceRouted = nil
	routing, _ := t.sourceRouting(&Network{}) // a twin that stays matches no packet
	return errors.Join(t.remove(), routing.apply())
}

func familyName(family uint8) string {
	return map[uint8]string{unix.NFPROTO_INET: "inet", unix.NFPROTO_IPV4: "ip", unix.NFPROTO_IPV6: "ip6"}[family]
}
