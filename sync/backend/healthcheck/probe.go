package healthcheck

import (
	"container/heap"
	"net/netip"
	"sync/atomic"
	"time"

	"headgate/gateway/model"
)

type probeKey struct {
	address           netip.AddrPort
	policyFingerprint string
}

type probe struct {
	address   netip.AddrPort
	policy    *policy
	upstreams map[model.UpstreamID]struct{}

	due        time.Time
	heapIndex  int     // the probe's position in the queue that holds it, or -1 if it is in no queue
	tenant     *tenant // the namespace that the running check counts against; nil if no check runs
	waitingIn  *tenant // the namespace whose limit delays the due check; nil if the check is not delayed
	checkCount int     // number of conclusive checks so far

	state       state
	streak      uint8 // consecutive results that contradict state
	lastFailure error

	// passes is set if the latest conclusive check has succeeded. It and address are the only fields that other goroutines read.
	passes atomic.Bool
}

type state int

// An endpoint in the state unknown is treated as healthy.
const (
	unknown state = iota
	up
	down
)

// recordResult reports whether the endpoint went down or came back up.
func (p *probe) recordResult(failure error) bool {
	p.checkCount++
	failing := failure != nil
	p.passes.Store(!failing)
	if failing {
		p.lastFailure = failure
	}
	wasDown := p.state == down
	confirmsState := failing == wasDown
	if confirmsState {
		p.streak = 0
		if !failing {
			p.state = up
		}
		return false
	}
	p.streak++
	threshold := p.policy.Fall
	next := down
	if !failing {
		threshold = p.policy.Rise
		next = up
	}
	if p.streak < threshold {
		return false
	}
	p.state = next
	p.streak = 0
	return true
}

type queue []*probe

func (q queue) Len() int { return len(q) }

func (q queue) Less(i, j int) bool { return q[i].due.Before(q[j].due) }

func (q queue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].heapIndex, q[j].heapIndex = i, j
}

func (q *queue) Push(x any) {
	p, _ := x.(*probe)
	p.heapIndex = len(*q)
	*q = append(*q, p)
}

func (q *queue) Pop() any {
	last := (*q)[len(*q)-1]
	last.heapIndex = -1
	(*q)[len(*q)-1] = nil
	*q = (*q)[:len(*q)-1]
	return last
}

func (q *queue) add(p *probe) { heap.Push(q, p) }

func (q *queue) remove(p *probe) {
	if p.heapIndex >= 0 {
		heap.Remove(q, p.heapIndex)
	}
}

func (q *queue) popDue(now time.Time) *probe {
	if len(*q) == 0 || (*q)[0].due.After(now) {
		return nil
	}
	p, _ := heap.Pop(q).(*probe)
	return p
}
