// Package drift detects edge hosts of a group that differ from this host in their version, configuration, applied manifests, installed
// files or served state.
//
// Each host lists its settings as named items, grouped into parts. The items of a part are spread over buckets by the hash of their names.
// A host sends the other hosts a summary with one checksum per bucket. It sends the summary only when it has changed or while the hosts
// differ, so an idle group sends nothing.
//
// If host b has another value for a key, the checksum of one bucket differs. If that mismatch persists, this host requests the items of
// that bucket from b, and so finds the key.
package drift

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/group"
	"headgate/internal/tick"
)

const (
	interval = 5 * time.Second // between two rounds of comparison
	// Hosts differ briefly while a change spreads. A mismatch is therefore reported only once it is "persistent", which normally means that
	// the checksums of both hosts have been unchanged for settleTime (two rounds).
	settleTime = 8 * time.Second
	// In a busy cluster, one host may be stuck while the other keeps changing. So a mismatch is also persistent once either checksum has been
	// unchanged for stuckTime.
	stuckTime = time.Minute
	maxNames  = 5
	// noResponse is reported as the state of a host whose daemon has not responded for settleTime. Its proxy may be serving an old state.
	noResponse = "its daemon does not answer"
)

// Config holds the dependencies of a Comparer.
type Config struct {
	Host    string
	Channel group.Channel
	// Stamp returns a comparable value, such as a counter, that changes whenever the result of Facts may have changed.
	Stamp func() any
	// Facts returns this host's version and items. It is called only after the result of Stamp has changed.
	Facts func() Facts
}

// Difference lists the hosts that differ from this host in the same items of one part.
type Difference struct {
	Hosts []string `json:"hosts"`
	Part  Part     `json:"part"`
	// Items has the names of up to five differing keys, manifests, files or objects. For the part "version", it has the version of those hosts
	// instead. More is true if further items differ.
	Items []string `json:"items"`
	More  bool     `json:"more,omitempty"`
}

func (d Difference) String() string {
	hosts := strings.Join(d.Hosts, ", ")
	items := strings.Join(d.Items, ", ")
	switch {
	case d.Part == Version:
		return fmt.Sprintf("the version on %s differs from this host's: %s", hosts, items)
	case items == noResponse: // A silent host is reported with this text as its only item.
		return fmt.Sprintf("the daemon on %s does not answer, so the served state there may be outdated", hosts)
	}
	subject := map[Part]string{
		Configuration: "the configuration on %s differs",
		Manifests:     "the applied manifests on %s differ",
		Files:         "the installed files on %s differ",
		State:         "the served state on %s differs",
	}
	sentence := fmt.Sprintf(subject[d.Part], hosts) + " from this host's"
	switch {
	case items == "":
		return sentence
	case d.More:
		return sentence + ": " + items + " and more"
	}
	return sentence + ": " + items
}

const (
	ourSide   = 0
	theirSide = 1
)

// mismatch is a bucket whose checksum differs between this host (ourSide) and another member (theirSide).
type mismatch struct {
	values     [2]string    // the two checksums; for the part Version, the two versions of headgate
	changedAt  [2]time.Time // when each value last changed
	names      []string
	namesKnown bool
}

func (mm *mismatch) isPersistent() bool {
	ourAge := time.Since(mm.changedAt[ourSide])
	theirAge := time.Since(mm.changedAt[theirSide])
	bothHaveSettled := min(ourAge, theirAge) >= settleTime
	oneIsStuck := max(ourAge, theirAge) >= stuckTime
	return bothHaveSettled || oneIsStuck
}

type member struct {
	hasOurSummary bool
	backoff       time.Duration // the current delay after failed requests
	nextAttempt   time.Time
	summary       *summary  // nil while it is not known
	silentSince   time.Time // zero while the host responds
	mismatches    map[bucketID]*mismatch
}

func (m *member) isUnresponsive() bool {
	return !m.silentSince.IsZero() && time.Since(m.silentSince) >= settleTime
}

// Comparer compares this host with the other hosts. It is safe for concurrent use.
type Comparer struct {
	cfg Config

	mu      sync.Mutex // guards the fields below, and the fields of each member
	facts   Facts
	summary *summary // nil before the first round
	members map[string]*member
}

// New returns a Comparer.
func New(c Config) *Comparer { return &Comparer{cfg: c, members: map[string]*member{}} }

func (c *Comparer) Run(ctx context.Context) error {
	var stamp any
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(interval):
		}
		roundCtx, cancel := context.WithTimeout(ctx, interval)
		// If Members fails, the list is empty, and runRound forgets all hosts. That is intended: this host may miss their new summaries during
		// the failure, so the stored ones cannot be trusted afterwards.
		hosts, _ := c.cfg.Channel.Members(roundCtx)
		// Computing the facts is expensive, so do it only after a change, and only if there is a host to compare with.
		if current := c.cfg.Stamp(); current != stamp && len(hosts) > 0 {
			stamp = current
			c.setFacts(c.cfg.Facts())
		}
		c.runRound(roundCtx, hosts)
		cancel()
	}
}

func (c *Comparer) setFacts(f Facts) {
	s := f.summarize()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.facts = f
	if reflect.DeepEqual(c.summary, &s) {
		return
	}
	c.summary = &s
	for _, m := range c.members {
		m.hasOurSummary = false
		c.updateMismatches(m, m.summary)
	}
}

func (c *Comparer) runRound(ctx context.Context, hosts []string) {
	var requests sync.WaitGroup
	defer requests.Wait() // runs after the deferred Unlock below, because the requests need the lock too
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.members, func(name string, _ *member) bool { return !slices.Contains(hosts, name) })
	for _, name := range hosts {
		m := c.getOrAddMember(name)
		isBackingOff := time.Now().Before(m.nextAttempt)
		// A delayed message can replace a newer summary with an older one, so a mismatch must be confirmed in each round.
		needsExchange := !m.hasOurSummary || len(m.mismatches) > 0
		if needsExchange && !isBackingOff {
			requests.Go(func() { c.exchangeSummaries(ctx, name, m) })
		}
		for _, id := range m.bucketsWithoutNames() {
			requests.Go(func() { c.fetchDifferingNames(ctx, name, m, id) })
		}
	}
}

func (c *Comparer) getOrAddMember(name string) *member {
	if c.members[name] == nil {
		c.members[name] = new(member)
	}
	return c.members[name]
}

func (c *Comparer) updateMismatches(m *member, theirs *summary) {
	previous := m.mismatches
	m.summary = theirs
	m.mismatches = map[bucketID]*mismatch{}
	if theirs == nil || c.summary == nil {
		return
	}
	for id, values := range c.summary.mismatches(*theirs) {
		next := mismatch{}
		if previous[id] != nil {
			next = *previous[id]
		}
		for side, value := range values {
			if next.values[side] != value || next.changedAt[side].IsZero() {
				next.values[side] = value
				next.changedAt[side] = time.Now()
				next.namesKnown = false
			}
		}
		if id.Part == Version { // This part has no items to fetch. The report shows the other host's version instead.
			next.names = []string{theirs.Version}
			next.namesKnown = true
		}
		m.mismatches[id] = &next
	}
}

// request is sent to another host as the Head, the JSON part, of a group.Message. There are two kinds:
//   - With Summary, it carries the sender's summary, and asks for the receiver's summary.
//   - With List, it asks for the items of that bucket.
type request struct {
	From    string    `json:"from"`
	Summary *summary  `json:"summary,omitempty"`
	List    *bucketID `json:"list,omitempty"`
}

type response struct {
	Summary *summary `json:"summary,omitempty"`
	listing
}

func (c *Comparer) exchangeSummaries(ctx context.Context, name string, m *member) {
	c.mu.Lock()
	withOurSummary := request{From: c.cfg.Host, Summary: c.summary}
	c.mu.Unlock()
	reply, err := group.SendMessage[response](ctx, c.cfg.Channel, name, group.Message[request]{Head: withOurSummary})
	c.mu.Lock()
	defer c.mu.Unlock()
	onlyConfirms := m.hasOurSummary
	if err == nil {
		m.hasOurSummary = true
		m.backoff = 0
	} else {
		m.backoff = group.Backoff(m.backoff, err)
		m.nextAttempt = time.Now().Add(m.backoff)
	}
	hasResponded := err == nil
	if hasResponded {
		m.silentSince = time.Time{}
	} else if m.silentSince.IsZero() {
		m.silentSince = time.Now()
	}
	if hasResponded || !onlyConfirms { // One lost message must not hide a real difference.
		c.updateMismatches(m, reply.Head.Summary)
	}
}

func (m *member) persistentBuckets(part Part) (ids []bucketID, more bool) {
	for bucket := range bucketCount {
		if found := m.mismatches[bucketID{part, bucket}]; found != nil && found.isPersistent() {
			ids = append(ids, bucketID{part, bucket})
		}
	}
	return ids[:min(len(ids), maxNames)], len(ids) > maxNames
}

func (m *member) bucketsWithoutNames() (ids []bucketID) {
	for _, part := range Parts() {
		reported, _ := m.persistentBuckets(part)
		for _, id := range reported {
			if !m.mismatches[id].namesKnown {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

// If the member does not respond, the next round tries again.
func (c *Comparer) fetchDifferingNames(ctx context.Context, hostName string, m *member, id bucketID) {
	reply, err := group.SendMessage[response](ctx, c.cfg.Channel, hostName, group.Message[request]{Head: request{From: c.cfg.Host, List: &id}})
	if err != nil {
		return
	}
	names := c.listBucket(id).differingNames(reply.Head.listing)
	c.mu.Lock()
	defer c.mu.Unlock()
	if found := m.mismatches[id]; found != nil {
		found.names = names
		found.namesKnown = true
	}
}

func (c *Comparer) listBucket(id bucketID) listing {
	c.mu.Lock()
	facts := c.facts
	c.mu.Unlock()
	return facts.listBucket(id)
}

func (c *Comparer) Handler() http.Handler {
	return group.Handler(func(_ context.Context, received group.Message[request]) (reply group.Message[response]) {
		if received.Head.List != nil {
			reply.Head.listing = c.listBucket(*received.Head.List)
			return reply
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		// The sender is evidently alive, so end the backoff of our own requests to it.
		m := c.getOrAddMember(received.Head.From)
		m.nextAttempt = time.Time{}
		m.silentSince = time.Time{}
		reply.Head.Summary = c.summary
		c.updateMismatches(m, received.Head.Summary)
		return reply
	})
}

func (c *Comparer) Differences() (compared int, list []Difference) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.members {
		if m.summary != nil || m.isUnresponsive() {
			compared++
		}
	}
	for _, part := range Parts() {
		for _, name := range slices.Sorted(maps.Keys(c.members)) {
			difference, differs := c.members[name].difference(part)
			if !differs {
				continue
			}
			// Hosts that differ in the same items share one entry.
			at := slices.IndexFunc(list, func(e Difference) bool { return e.Part == part && slices.Equal(e.Items, difference.Items) })
			if at < 0 {
				at = len(list)
				list = append(list, difference)
			}
			list[at].Hosts = append(list[at].Hosts, name)
		}
	}
	return compared, list
}

func (m *member) difference(part Part) (d Difference, differs bool) {
	if part == State && m.isUnresponsive() {
		return Difference{Part: part, Items: []string{noResponse}}, true
	}
	ids, more := m.persistentBuckets(part)
	names := []string{}
	for _, id := range ids {
		names = append(names, m.mismatches[id].names...)
	}
	slices.Sort(names)
	d = Difference{Part: part, Items: names[:min(len(names), maxNames)], More: more || len(names) > maxNames}
	return d, len(ids) > 0
}
