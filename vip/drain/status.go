package drain

import (
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
)

// Role says which end of the move this host is.
type Role int

// The roles.
const (
	Forwarding Role = iota // the new owner, which forwards packets of unknown connections
	Keeping                // the old owner, which answers its remaining connections
)

// String returns the role's name.
func (r Role) String() string {
	if r == Forwarding {
		return "forwarding"
	}
	return "keeping"
}

// Flow is a VIP whose old connections are being drained.
type Flow struct {
	VIP   netip.Addr
	Role  Role
	To    netip.Addr // the old owner, of Forwarding
	Until time.Time
}

// Status lists the VIPs that are being drained, by address and role.
func (f *Flows) Status() []Flow {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	var all []Flow
	for vip, t := range f.forwarded {
		if t.until.After(now) {
			all = append(all, Flow{VIP: vip, Role: Forwarding, To: t.host, Until: t.until})
		}
	}
	for vip, until := range f.kept {
		if until.After(now) {
			all = append(all, Flow{VIP: vip, Role: Keeping, Until: until})
		}
	}
	slices.SortFunc(all, func(a, b Flow) int {
		if byVIP := a.VIP.Compare(b.VIP); byVIP != 0 {
			return byVIP
		}
		return int(a.Role) - int(b.Role)
	})
	return all
}

// Addresses lists the VIPs whose packets the kernel's tables act on, whichever process wrote them.
func Addresses() (all []netip.Addr) {
	for _, fam := range families() {
		table := &nftables.Table{Family: fam.table, Name: tableName}
		for _, name := range []string{mapName, keptName} {
			list, _ := new(nftables.Conn).GetSetElements(&nftables.Set{Table: table, Name: name}) // usually there is no table
			for _, e := range list {
				if vip, ok := netip.AddrFromSlice(e.Key); ok {
					all = append(all, vip)
				}
			}
		}
	}
	return all
}

// KeptUntil says until when connections of a VIP that this host gave away go on here; the zero time if they do not.
func (f *Flows) KeptUntil(vip netip.Addr) time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.kept[vip]
}

// Forwards reports whether flows of any of the VIPs are sent on to another host.
func (f *Flows) Forwards(vips []netip.Addr) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	return slices.ContainsFunc(vips, func(vip netip.Addr) bool { return f.forwarded[vip].until.After(now) })
}
