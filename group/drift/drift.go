// Package drift detects edge hosts of a group that differ from this host in their version, configuration, applied manifests, installed
// files or served state. component/groupsync runs it, and `headgate status` prints the result.
//
// Each host hashes its items into buckets, and sends a summary with one checksum per bucket to the other hosts. It sends the summary
// only when it has changed, so an idle group sends nothing. If a bucket keeps differing, the host requests the bucket's item names.
package drift

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/tick"
)

const (
	interval = 5 * time.Second // between two rounds of comparison
	// Hosts differ briefly while a change spreads. A mismatch is therefore reported only after both sides have been unchanged for
	// settleTime (two rounds), or after one side has been unchanged for stuckTime.
	settled, stuck = 8 * time.Second, time.Minute
	// maxNames is the maximum number of items that a Difference lists.
	maxNames = 5
	// olderRelease is reported as the version of a host that is too old to take part in the comparison.
	olderRelease = "an older release"
	// noResponse is reported as the state of a host whose daemon has not responded for settleTime. Its proxy may be serving an old state.
	noAnswer = "its daemon does not answer"
)

// Config holds the dependencies of a Comparer.
type Config struct {
	Host    string // the name of this host
	Channel group.Channel
	// Stamp returns a comparable value, such as a counter, that changes whenever the result of Facts may have changed.
	Stamp func() any
	// Facts returns this host's items. It is called only after Stamp has changed.
	Facts func() Facts
}

// Difference lists the hosts that differ from this host in the same items of one part.
type Difference struct {
	Hosts []string `json:"hosts"`
	// Part is "version", "configuration", "manifests", "files" or "state".
	Part Part `json:"part"`
	// Items is the version of those hosts, or the names of up to five differing keys, manifests, files or objects.
	// More is true if further items differ.
	Items []string `json:"items"`
	More  bool     `json:"more,omitempty"`
}

// String describes the difference, as in "the configuration on b differs from this host's: maxBodySize".
func (d Difference) String() string {
	hosts := strings.Join(d.Hosts, ", ")
	items := strings.Join(d.Items, ", ")
	switch {
	case d.Part == Version:
		return fmt.Sprintf("the version on %s differs from this host's: %s", hosts, items)
	case items == noAnswer:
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

// mismatch is a bucket whose checksum differs between this host and another member. In the arrays, index 0 is this host.
type mismatch struct {
	values [2]string    // the two checksums, or the two versions
	since  [2]time.Time // when each value last changed
	names  []string     // the items that differ
	named  bool         // whether names is up to date
}

func (m *mismatch) lasting() bool {
	ours := time.Since(m.since[0])
	theirs := time.Since(m.since[1])
	return min(ours, theirs) >= settled || max(ours, theirs) >= stuck
}

// member is this host's knowledge of another host.
type member struct {
	told       bool // whether that host has received our current summary
	pause      time.Duration
	retry      time.Time
	summary    *summary  // nil while it is not known
	silent     time.Time // zero while the host responds
	mismatches map[place]*mismatch
}

func (m *member) staysSilent() bool { return !m.silent.IsZero() && time.Since(m.silent) >= settled }

// Comparer compares this host with the other hosts. It is safe for concurrent use.
type Comparer struct {
	cfg Config

	mu      sync.Mutex // guards the fields below, and the fields of each member
	facts   Facts
	summary *summary // nil before the first round
	others  map[string]*member
}

// New returns a Comparer. Call Run to start it.
func New(c Config) *Comparer { return &Comparer{cfg: c, others: map[string]*member{}} }

// Run compares until ctx ends.
func (c *Comparer) Run(ctx context.Context) error {
	var stamp any
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(interval):
		}
		limited, cancel := context.WithTimeout(ctx, interval)
		// On an error, the list is empty and all hosts are forgotten, because their changes could be missed meanwhile.
		names, _ := c.cfg.Channel.Members(limited)
		if now := c.cfg.Stamp(); now != stamp && len(names) > 0 {
			stamp = now
			c.setFacts(c.cfg.Facts())
		}
		c.round(limited, names)
		cancel()
	}
}

func (c *Comparer) setFacts(f Facts) {
	s := f.summarize()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.facts = f; reflect.DeepEqual(c.summary, &s) {
		return
	}
	c.summary = &s
	for _, m := range c.others {
		m.told = false
		c.learn(m, m.summary)
	}
}

// runRound sends our summary to each host that lacks it, and fetches the item names of persistent mismatches.
func (c *Comparer) round(ctx context.Context, names []string) {
	var asking sync.WaitGroup
	defer asking.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.others, func(name string, _ *member) bool { return !slices.Contains(names, name) })
	for _, name := range names {
		m := c.member(name)
		if !m.told && !time.Now().Before(m.retry) {
			asking.Go(func() { c.tell(ctx, name, m) })
		}
		for _, p := range m.unnamed() {
			asking.Go(func() { c.name(ctx, name, m, p) })
		}
	}
}

func (c *Comparer) member(name string) *member {
	if c.others[name] == nil {
		c.others[name] = new(member)
	}
	return c.others[name]
}

// updateMismatches stores a member's summary, and compares it with ours. For each mismatch, it tracks when each side last changed.
func (c *Comparer) learn(m *member, s *summary) {
	before := m.mismatches
	if m.summary, m.mismatches = s, map[place]*mismatch{}; s == nil || c.summary == nil {
		return
	}
	for p, values := range c.summary.mismatches(*s) {
		next := mismatch{}
		if before[p] != nil {
			next = *before[p]
		}
		for side, value := range values {
			if next.values[side] != value || next.since[side].IsZero() {
				next.values[side] = value
				next.since[side] = time.Now()
				next.named = p.Part == Version
			}
		}
		if p.Part == Version {
			next.names = []string{s.Version}
		}
		m.mismatches[p] = &next
	}
}

// request either carries the sender's summary and asks for the receiver's, or asks for the items of the bucket List.
type question struct {
	From    string   `json:"from"`
	Summary *summary `json:"summary,omitempty"`
	List    *place   `json:"list,omitempty"`
}

type answer struct {
	Summary *summary `json:"summary,omitempty"`
	listing
}

// exchangeSummaries sends our summary to a member, and stores the summary in its response.
func (c *Comparer) tell(ctx context.Context, name string, m *member) {
	c.mu.Lock()
	q := question{From: c.cfg.Host, Summary: c.summary}
	c.mu.Unlock()
	a, err := group.Ask[answer](ctx, c.cfg.Channel, name, group.Message[question]{Head: q})
	c.mu.Lock()
	defer c.mu.Unlock()
	if m.told = err == nil; m.told {
		m.pause = 0
	} else {
		m.pause = group.Backoff(m.pause, err)
		m.retry = time.Now().Add(m.pause)
	}
	if errors.Is(err, gossip.ErrOlderRelease) {
		a.Head.Summary = &summary{Version: olderRelease}
		err = nil
	}
	if err == nil {
		m.silent = time.Time{}
	} else if m.silent.IsZero() {
		m.silent = time.Now()
	}
	c.learn(m, a.Head.Summary)
}

// persistentBuckets returns up to maxNames buckets of a part that have a persistent mismatch, and whether there are more.
func (m *member) firstPlaces(part Part) (places []place, more bool) {
	for bucket := range buckets {
		if found := m.mismatches[place{part, bucket}]; found != nil && found.lasting() {
			places = append(places, place{part, bucket})
		}
	}
	return places[:min(len(places), maxNames)], len(places) > maxNames
}

func (m *member) unnamed() (places []place) {
	for _, part := range Parts() {
		first, _ := m.firstPlaces(part)
		places = append(places, slices.DeleteFunc(first, func(p place) bool { return m.mismatches[p].named })...)
	}
	return places
}

// fetchDifferingNames finds out which items of a bucket differ. If the member does not respond, the next round tries again.
func (c *Comparer) name(ctx context.Context, hostName string, m *member, p place) {
	a, err := group.Ask[answer](ctx, c.cfg.Channel, hostName, group.Message[question]{Head: question{From: c.cfg.Host, List: &p}})
	if err != nil {
		return
	}
	names := c.list(p).differing(a.Head.listing)
	c.mu.Lock()
	defer c.mu.Unlock()
	if found := m.mismatches[p]; found != nil {
		found.names = names
		found.named = true
	}
}

func (c *Comparer) list(p place) listing {
	c.mu.Lock()
	facts := c.facts
	c.mu.Unlock()
	return facts.list(p)
}

// Handler responds to the requests of the other hosts.
func (c *Comparer) Handler() http.Handler {
	return group.Handler(func(_ context.Context, q group.Message[question]) (a group.Message[answer]) {
		if q.Head.List != nil {
			a.Head.listing = c.list(*q.Head.List)
			return a
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		m := c.member(q.Head.From)
		m.retry = time.Time{}
		m.silent = time.Time{}
		a.Head.Summary = c.summary
		c.learn(m, q.Head.Summary)
		return a
	})
}

// Differences returns the number of other hosts that have been compared, and the differences that were found.
func (c *Comparer) Differences() (compared int, list []Difference) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.others {
		if m.summary != nil || m.staysSilent() {
			compared++
		}
	}
	for _, part := range Parts() {
		for _, name := range slices.Sorted(maps.Keys(c.others)) {
			d, differs := c.others[name].difference(part)
			if !differs {
				continue
			}
			at := slices.IndexFunc(list, func(e Difference) bool { return e.Part == part && slices.Equal(e.Items, d.Items) })
			if at < 0 {
				at = len(list)
				list = append(list, d)
			}
			list[at].Hosts = append(list[at].Hosts, name)
		}
	}
	return compared, list
}

func (m *member) difference(part Part) (d Difference, differs bool) {
	if part == State && m.staysSilent() {
		return Difference{Part: part, Items: []string{noAnswer}}, true
	}
	places, more := m.firstPlaces(part)
	names := []string{}
	for _, p := range places {
		names = append(names, m.mismatches[p].names...)
	}
	slices.Sort(names)
	return Difference{Part: part, Items: names[:min(len(names), maxNames)], More: more || len(names) > maxNames}, len(places) > 0
}
