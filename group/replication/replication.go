// Package replication carries records from the proxy of this host to those of the others: what clients have used of rates and quotas, the
// keys of session tickets, logins, and the pods that clients are bound to. A message is never repeated. A host that has missed one is told so,
// and reads the quotas and keys again, which are safe to get twice. daemon runs it.
package replication

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"headgate/group"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
)

const (
	// The proxy is asked every idleInterval, or once a round while it has records or may have limits of the group.
	idleInterval = 2 * time.Second
	// A round grows with the group, so that a host sends and gets at most 33 messages a second.
	shortestRound, roundPerHost = 200 * time.Millisecond, 30 * time.Millisecond
	// activeFor is how long a host counts as busy after its last record.
	activeFor       = 2 * time.Second
	membersInterval = 5 * time.Second
)

// Proxy is that of this host; *luapush.Client is one.
type Proxy interface {
	TakeRecords(ctx context.Context) (records []byte, dropped uint64, err error)
	PutRecords(ctx context.Context, records []byte, hosts int) error
	ListRecords(ctx context.Context, cursor string, skip []string) (records []byte, origin, next string, err error)
}

// Config connects a Replicator.
type Config struct {
	Host    string
	Channel group.Channel
	Proxy   Proxy
	// InGroup reports whether other hosts are configured, and MayCount whether a limit may count for the group.
	InGroup, MayCount func() bool
	Log               *slog.Logger
}

// Statistics count since the start.
type Statistics struct {
	SentMessages   uint64 `json:"sentMessages"`
	SentBytes      uint64 `json:"sentBytes"`
	FailedMessages uint64 `json:"failedMessages"`
	// DroppedRecords found no room in the proxy's queue or in a message.
	DroppedRecords uint64 `json:"droppedRecords"`
	// Behind says, by host, why this one lacks counts of that member, or that member lacks those of this one.
	Behind map[string]string `json:"behind,omitempty"`
}

// Replicator is the part of one host. Its methods may be called from any goroutine.
type Replicator struct {
	cfg Config

	mu     sync.Mutex // guards the rest, and the fields of each member
	others map[string]*member
	listed time.Time // when others was last compared with the members
	counts Statistics
}

// New starts nothing.
func New(c Config) *Replicator { return &Replicator{cfg: c, others: map[string]*member{}} }

// Statistics returns the current ones.
func (r *Replicator) Statistics() Statistics {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.counts
	s.Behind = map[string]string{}
	for name, m := range r.others {
		if why := m.trouble(); why != "" {
			s.Behind[name] = why
		}
	}
	return s
}

// Run sends the proxy's records until ctx ends.
func (r *Replicator) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	var queue pending
	var active, taken time.Time
	for {
		interval := idleInterval
		if time.Since(active) < activeFor || r.cfg.InGroup() && r.cfg.MayCount() {
			interval = r.round()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(interval):
		}
		if r.followMembers(ctx, &running); !r.cfg.InGroup() {
			continue
		}
		if records, dropped, err := r.cfg.Proxy.TakeRecords(ctx); err == nil {
			list := parse(records)
			if time.Since(taken) > 2*idleInterval { // nobody knows how long they have waited
				list = slices.DeleteFunc(list, func(r record) bool { return r.kind == rate })
			}
			taken = time.Now()
			r.enqueue(&queue, list, dropped)
		}
		if !queue.empty() {
			active = time.Now()
			r.broadcast(queue.next(group.MaxBodyBytes, active))
		}
	}
}

func (r *Replicator) round() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return max(shortestRound, time.Duration(len(r.others))*roundPerHost)
}

// followMembers runs a member for each other host. Without the VIP process, those that are known stay.
func (r *Replicator) followMembers(ctx context.Context, running *sync.WaitGroup) {
	r.mu.Lock()
	due := time.Since(r.listed) >= membersInterval || len(r.others) == 0
	r.mu.Unlock()
	if !due {
		return
	}
	asking, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	names, err := r.cfg.Channel.Members(asking)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.listed = time.Now(); err != nil {
		return
	}
	for name, m := range r.others {
		if !slices.Contains(names, name) {
			m.stop()
			delete(r.others, name)
		}
	}
	for _, name := range names {
		if r.others[name] == nil {
			r.others[name] = r.startMember(ctx, running, name)
		}
	}
}

func (r *Replicator) enqueue(queue *pending, records []record, dropped uint64) {
	now := time.Now()
	started := false
	missed := dropped > 0
	for _, record := range records {
		if record.kind == start {
			started = true
		} else if !queue.add(record, now) {
			dropped = dropped + 1
			missed = missed || record.kind == quota
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.DroppedRecords += dropped
	for _, m := range r.others {
		if started {
			wakeup.Send(m.behind)
		}
		if missed {
			wakeup.Send(m.missed)
		}
	}
}

func (r *Replicator) broadcast(message []byte, dropped int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.DroppedRecords += uint64(dropped)
	for _, m := range r.others {
		select {
		case m.messages <- message:
		default:
			wakeup.Send(m.missed)
		}
	}
}

// question brings records, or asks for a page of them.
type question struct {
	From string `json:"from"`
	// Missed says that not all records of the sender have arrived.
	Missed bool     `json:"missed,omitempty"`
	List   bool     `json:"list,omitempty"`
	Cursor string   `json:"cursor,omitempty"`
	Skip   []string `json:"skip,omitempty"`
}

type answer struct {
	Origin string `json:"origin,omitempty"`
	Next   string `json:"next,omitempty"`
}

// Handler answers the other hosts.
func (r *Replicator) Handler() http.Handler {
	return group.Handler(func(ctx context.Context, q group.Message[question]) (a group.Message[answer]) {
		if !q.Head.List {
			r.receive(ctx, q.Head, q.Body)
			return a
		}
		var err error
		if a.Body, a.Head.Origin, a.Head.Next, err = r.cfg.Proxy.ListRecords(ctx, q.Head.Cursor, q.Head.Skip); err != nil {
			a.Error = "its proxy does not answer, or has not learned of the group: run headgate reload and headgate status there"
		}
		return a
	})
}

func (r *Replicator) receive(ctx context.Context, q question, records []byte) {
	r.mu.Lock()
	from := r.others[q.From]
	busy := 1
	if from == nil {
		from, r.listed = new(member), time.Time{} // once it is known, all that it has is read
	}
	if len(records) > 0 {
		from.heard = time.Now()
	}
	for _, m := range r.others {
		if time.Since(m.heard) < activeFor {
			busy++
		}
	}
	r.mu.Unlock()
	if q.Missed {
		wakeup.Send(from.back)
	}
	if len(records) > 0 && r.cfg.Proxy.PutRecords(ctx, records, max(2, busy)) != nil || q.Missed {
		wakeup.Send(from.behind)
	}
}
