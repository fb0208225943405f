package drain

import (
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
)

// Role is the part that this host plays in draining connections after a virtual IP address (VIP) has moved between hosts.
type Role int

// A host can have both roles for the same VIP after several moves.
const (
	Forwarding Role = iota // the new owner, which forwards packets of unknown connections
	Keeping                // the old owner, which still serves its remaining connections
)

func (r Role) String() string {
	if r == Forwarding {
		return "forwarding"
	}
	return "keeping"
}

// DrainingVIP describes a VIP whose connections from before a move are being drained.
type DrainingVIP struct {
	VIP   netip.Addr
	Role  Role
	To    netip.Addr // the old owner; set only for the role Forwarding
	Until time.Time
}

// Status lists the VIPs that are being drained, sorted by address and role.
func (d *Drainer) Status() []DrainingVIP {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	var all []DrainingVIP
	for vip, t := range d.targetsByVIP {
		if t.until.After(now) {
			all = append(all, DrainingVIP{VIP: vip, Role: Forwarding, To: t.host, Until: t.until})
		}
	}
	for vip, until := range d.loopbackDeadlines {
		if until.After(now) {
			all = append(all, DrainingVIP{VIP: vip, Role: Keeping, Until: until})
		}
	}
	slices.SortFunc(all, func(a, b DrainingVIP) int {
		if byVIP := a.VIP.Compare(b.VIP); byVIP != 0 {
			return byVIP
		}
		return int(a.Role) - int(b.Role)
	})
	return all
}

// Addresses reads from nftables the VIPs that are being drained. It also sees the entries that another process has written.
func Addresses() (all []netip.Addr) {
	for _, fam := range families() {
		table := &nftables.Table{Family: fam.TableFamily, Name: tableName}
		for _, name := range []string{targetMapName, keptSetName} {
			// an error usually means that the table does not exist
			list, _ := new(nftables.Conn).GetSetElements(&nftables.Set{Table: table, Name: name})
			for _, e := range list {
				if vip, ok := netip.AddrFromSlice(e.Key); ok {
					all = append(all, vip)
				}
			}
		}
	}
	return all
}

// KeptUntil returns the time until which this host serves the remaining connections of a VIP that has moved away. It returns the zero
// time if the host does not keep the VIP.
func (d *Drainer) KeptUntil(vip netip.Addr) time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.loopbackDeadlines[vip]
}
