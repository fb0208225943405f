// Package drift finds the hosts of the group whose version, configuration, applied manifests, installed files or served state differ
// from this one's. A host sends the others a summary when its own has changed, so a quiet group sends nothing. component/groupsync
// runs it, and `headgate status` prints the result.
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
	interval = 5 * time.Second
	// A mismatch is a difference once neither side has changed for settled, which is two intervals, or one side for stuck.
	settled, stuck = 8 * time.Second, time.Minute
	// maxNames bounds the items of a Difference.
	maxNames = 5
	// olderRelease stands for the version of a host that does not tell it.
	olderRelease = "an older release"
	// noAnswer stands for the state of a host whose daemon has not answered for as long as settled. Its proxy goes on serving.
	noAnswer = "its daemon does not answer"
)

// Config connects a Comparer.
type Config struct {
	Host    string
	Channel group.Channel
	// Stamp returns a comparable value that changes whenever Facts may have.
	Stamp func() any
	Facts func() Facts
}

// Difference is one part in which some hosts differ from this one in the same way.
type Difference struct {
	Hosts []string `json:"hosts"`
	// Part is "version", "configuration", "manifests", "files" or "state".
	Part Part `json:"part"`
	// Items are the version of those hosts, or up to five keys, manifests, files or objects. More is set if there are others.
	Items []string `json:"items"`
	More  bool     `json:"more,omitempty"`
}

// String returns a sentence.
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

// mismatch is a place in which a member differs.
type mismatch struct {
	values [2]string // ours and theirs
	since  [2]time.Time
	names  []string
	named  bool
}

func (m *mismatch) lasting() bool {
	ours := time.Since(m.since[0])
	theirs := time.Since(m.since[1])
	return min(ours, theirs) >= settled || max(ours, theirs) >= stuck
}

type member struct {
	told       bool // it has the current summary
	pause      time.Duration
	retry      time.Time
	summary    *summary  // nil while it is not known
	silent     time.Time // since when; zero while it answers
	mismatches map[place]*mismatch
}

func (m *member) staysSilent() bool { return !m.silent.IsZero() && time.Since(m.silent) >= settled }

// Comparer is the part of one host. Its methods may be called from any goroutine.
type Comparer struct {
	cfg Config

	mu      sync.Mutex // guards the rest, and the fields of each member
	facts   Facts
	summary *summary // nil before the first round
	others  map[string]*member
}

// New starts nothing.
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
		names, _ := c.cfg.Channel.Members(limited) // without the VIP process all hosts are forgotten: they may change unheard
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

// learn takes the summary of a member, and notes since when each side of a mismatch has had its value.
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

// question brings a summary and asks for one, or asks for the names of a place.
type question struct {
	From    string   `json:"from"`
	Summary *summary `json:"summary,omitempty"`
	List    *place   `json:"list,omitempty"`
}

type answer struct {
	Summary *summary `json:"summary,omitempty"`
	listing
}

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

// firstPlaces returns the places of a part that have differed for a while, at most maxNames, and whether there are more.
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

// name finds the items that differ in a place. If the member does not answer, the next round asks again.
func (c *Comparer) name(ctx context.Context, name string, m *member, p place) {
	a, err := group.Ask[answer](ctx, c.cfg.Channel, name, group.Message[question]{Head: question{From: c.cfg.Host, List: &p}})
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

// Handler answers the other hosts.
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

// Differences returns how many other hosts are compared, and in what they differ.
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
