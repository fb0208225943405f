package nat

import (
	"fmt"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/nfnetlink"
)

// Totals count over all services.
type Totals struct {
	// Unprotected connections came to a shared address, but got the host's address as source: a failover cuts them.
	Unprotected uint64 `json:"unprotected"`
	// Uncopied TCP connections arrived in mid-stream without a copy. They survive only if the hash leads to their peer and port.
	Uncopied uint64 `json:"uncopied"`
	// Unrecorded packets of direct return found the flow table of their port full. A change of nodes may cut their connections.
	Unrecorded uint64 `json:"unrecorded,omitempty"`
	// Blocked counts first packets that another table dropped in the forward hook, and Passed the others.
	Blocked uint64 `json:"blocked"`
	Passed  uint64 `json:"passed"`
}

// Totals reads the counters of the tables. Missing ones count as 0.
func (r *Rules) Totals() (sum Totals) {
	for _, t := range r.tables {
		offered, passed := t.counter(offeredCounter), t.counter(passedCounter) // in this order, a packet between the two is not blocked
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

// Figures reads the counters of the services. It needs no Rules, and so delays no change.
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
