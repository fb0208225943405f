package healthcheck

import (
	"container/heap"
	"net/netip"
	"time"

	"headgate/gateway/model"
)

// key identifies a probe. Upstreams that check a peer with the same policy share it.
type key struct {
	address netip.AddrPort
	policy  string
}

// probe is the schedule and state of one key.
type probe struct {
	address netip.AddrPort
	policy  *policy
	users   map[model.UpstreamID]struct{}

	due    time.Time
	place  int     // in its queue; -1 if it is in none
	tenant *tenant // the namespace whose slot it uses while it runs, or nil
	held   *tenant // the namespace whose concurrency limit delays it, or nil
	asked  int     // checks so far, without void ones

	state  state
	streak uint8 // consecutive results that contradict state
	reason error // of the last failure
}

// state is the health of a peer.
type state int

// The states. An unknown peer is assumed healthy.
const (
	unknown state = iota
	up
	down
)

// count records one result and reports whether the peer went down or came up.
func (p *probe) count(failure error) bool {
	p.asked++
	failing := failure != nil
	if failing {
		p.reason = failure
	}
	if failing == (p.state == down) {
		p.streak = 0
		if !failing {
			p.state = up
		}
		return false
	}
	if p.state == unknown && !failing {
		p.state = up
		p.streak = 0
		return false
	}
	p.streak++
	need := p.policy.Fall
	next := down
	if !failing {
		need = p.policy.Rise
		next = up
	}
	if p.streak < need {
		return false
	}
	p.state = next
	p.streak = 0
	return true
}

// queue is a heap of probes, ordered by due time.
type queue []*probe

// Len implements heap.Interface.
func (q queue) Len() int { return len(q) }

// Less implements heap.Interface.
func (q queue) Less(i, j int) bool { return q[i].due.Before(q[j].due) }

// Swap implements heap.Interface.
func (q queue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].place, q[j].place = i, j
}

// Push implements heap.Interface.
func (q *queue) Push(x any) {
	p, _ := x.(*probe)
	p.place = len(*q)
	*q = append(*q, p)
}

// Pop implements heap.Interface.
func (q *queue) Pop() any {
	last := (*q)[len(*q)-1]
	last.place = -1
	(*q)[len(*q)-1] = nil
	*q = (*q)[:len(*q)-1]
	return last
}

func (q *queue) add(p *probe) { heap.Push(q, p) }

func (q *queue) remove(p *probe) {
	if p.place >= 0 {
		heap.Remove(q, p.place)
	}
}

// next takes out the probe that is due, or gives nil.
func (q *queue) next(now time.Time) *probe {
	if len(*q) == 0 || (*q)[0].due.After(now) {
		return nil
	}
	p, _ := heap.Pop(q).(*probe)
	return p
}
