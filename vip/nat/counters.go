package nat

import (
	"fmt"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/nfnetlink"
)

// Totals holds the counters that cover all TCP and UDP services which the kernel forwards.
type Totals struct {
	// Unprotected counts connections to a virtual IP address that got this host's own address as their NAT source. A failover breaks them.
	Unprotected uint64 `json:"unprotected"`
	// Uncopied counts TCP connections that arrived in mid-stream without a conntrack entry replicated from another host. They survive
	// only if this host happens to choose the same backend and source port.
	Uncopied uint64 `json:"uncopied"`
	// Unrecorded counts packets with direct server return that found their port's flow table full. Their connections may break when the
	// set of nodes changes.
	Unrecorded uint64 `json:"unrecorded,omitempty"`
	// Blocked counts the first packets of connections that a firewall dropped in the forward hook. Passed counts those that it let through.
	Blocked uint64 `json:"blocked"`
	Passed  uint64 `json:"passed"`
}

// Totals reads the counters of the IPv4 and IPv6 tables, and adds them up. A missing counter counts as 0.
func (r *Rules) Totals() (sum Totals) {
	for _, t := range r.tables {
		// offered counts packets before the firewalls, and passed after them. Read offered first, so that a packet which arrives between the
		// two reads is not taken for a blocked one.
		offered, passed := t.counter(offeredCounter), t.counter(passedCounter)
		t.passage.note(offered, passed, time.Now())
		sum.Blocked += offered - min(offered, passed)
		sum.Passed += passed
		sum.Unprotected += t.counter(unprotectedCounter)
		sum.Unrecorded += t.counter(unrecordedCounter)
		sum.Uncopied += t.counter(uncopiedCounter)
	}
	return sum
}

func (t *table) counter(name string) (packets uint64) {
	which := append(nfnetlink.Text(unix.NFTA_OBJ_NAME, name), nfnetlink.Attribute(unix.NFTA_OBJ_TYPE, 0, 0, 0, byte(nftables.ObjTypeCounter))...)
	_ = t.reader.Do(t.request(unix.NFT_MSG_GETOBJ, 0, which...), func(m nfnetlink.Message) {
		packets = m.Attributes.At(unix.NFTA_OBJ_DATA).At(unix.NFTA_COUNTER_PACKETS).Number()
	})
	return packets
}

// Figures reads the traffic counters of each service. It uses its own netlink socket, so it does not delay changes to the rules. It
// calls yield regularly during a long listing.
func Figures(rest func()) (map[forward.Key]forward.Figures, error) {
	reader, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	all := map[forward.Key]forward.Figures{}
	for _, f := range families() {
		t := table{family: f, rest: rest, reader: reader}
		err := t.list(unix.NFT_MSG_GETOBJ, func(a nfnetlink.Attributes) {
			if key, what, ok := parseName(a.At(unix.NFTA_OBJ_NAME).Text()); ok {
				all[key] = withCounter(all[key], what, a.At(unix.NFTA_OBJ_DATA))
			}
		})
		if err != nil {
			return nil, fmt.Errorf("read the counters of nftables: %w", err)
		}
	}
	return all, nil
}

// withCounter returns figures with the field for the named counter filled in.
func withCounter(f forward.Figures, what string, counter nfnetlink.Attributes) forward.Figures {
	packets := counter.At(unix.NFTA_COUNTER_PACKETS).Number()
	bytes := counter.At(unix.NFTA_COUNTER_BYTES).Number()
	switch what {
	case "connections":
		f.Connections = packets
	case "in":
		f.BytesIn = bytes
	case "out":
		f.BytesOut = bytes
	case "denied":
		f.Denied = packets
	case "refused":
		f.Refused = packets
	}
	return f
}
