package traffic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"headgate/gateway/failure"
	"headgate/group"
)

const (
	// askTimeout is the longest that an unresponsive host can delay the result.
	askTimeout = 1500 * time.Millisecond
	// stepsPerAnswer limits a response to half an hour of 10-second steps, which leaves more than half of the message for routes.
	stepsPerAnswer = (hourSteps + 2) / 2
	// spareRoutes is the number of extra routes to request from each host, because a top route of the group may rank lower on one host.
	spareRoutes = 20
)

// ErrUnknownHost reports that no host of the group has the name.
var ErrUnknownHost = errors.New("no such host")

// GroupTraffic is the combined traffic of the edge hosts in a group.
type GroupTraffic struct {
	Traffic
	// Only is the name of the host to which the figures are restricted. It is empty for the whole group.
	Only string `json:"only,omitempty"`
	// Hosts lists all hosts of the group, starting with this host.
	Hosts []HostTraffic `json:"hosts"`
}

// HostTraffic is the current traffic of one host.
type HostTraffic struct {
	Name string  `json:"name"`
	Now  Figures `json:"now"`
	// Unavailable says why the host's current traffic is missing from the totals.
	Unavailable string `json:"unavailable,omitempty"`
}

// Group combines the statistics of this host's Meter with the statistics of the other edge hosts. It contacts them only when Traffic
// is called. It is safe for concurrent use.
type Group struct {
	Meter   *Meter
	Host    string
	Channel group.Channel

	mu     sync.Mutex // guards the fields below
	asked  time.Time
	routes int // how many routes the last fetch requested
	others map[string]*share
}

// share is a copy of one host's statistics: its last hour in 10-second steps, and the current counts of its top routes.
type share struct {
	shareHead
	hour   [hourSteps + 2]step
	newest uint32
	routes map[string]counts
}

// shareQuestion asks another host for its statistics, with the given number of top routes.
type shareQuestion struct {
	Since  uint32 `json:"since"` // the number of the first step
	Routes int    `json:"routes"`
}

// shareHead is the JSON part of the response. The binary body holds the steps (Steps is their number), followed by the counts of each
// route in Labels. Window holds the host's counts for the most recent period, whose length is Seconds.
type shareHead struct {
	Unavailable string  `json:"unavailable,omitempty"`
	Seconds     float64 `json:"seconds"`
	Window      counts  `json:"window"`
	Steps       int     `json:"steps"`
	// Labels identifies the busiest routes and the routes with the most errors.
	Labels []string `json:"labels"`
	// Failures is missing in the responses of release 0.4 and older.
	Failures []failure.Summary `json:"failures,omitempty"`
}

// share builds the response to another host's request. It includes the oldest requested steps first, and as many routes as fit.
func (m *Meter) share(q shareQuestion) group.Message[shareHead] {
	m.mu.RLock()
	defer m.mu.RUnlock()
	last := stepOf(cmp.Or(m.now, time.Now()))
	a := group.Message[shareHead]{Head: shareHead{Seconds: max(1, m.seconds), Window: ring(m.hour[:]).window(last)}}
	if m.err != nil {
		a.Head.Unavailable = m.err.Error()
	}
	for number := max(q.Since, last-hourSteps); number <= last && a.Head.Steps < stepsPerAnswer; number++ {
		if c, found := ring(m.hour[:]).find(number); found {
			a.Body, _ = binary.Append(a.Body, binary.LittleEndian, step{number, *c}) // cannot fail for a fixed-size type
			a.Head.Steps++
		}
	}
	busiest, failing := m.rank(q.Routes)
	var headBytes int
	a.Head.Failures, headBytes = m.sharedFailures()
	for i := range q.Routes {
		for _, r := range [][]ranked{busiest.best, failing.best} {
			if i >= len(r) || slices.Contains(a.Head.Labels, r[i].label) {
				continue
			}
			// In JSON, a label also needs quotes, a comma, and escapes for up to four newlines.
			if headBytes += len(r[i].label) + len(`"\n\n\n\n",`); len(a.Body)+headBytes > group.MaxBodyBytes {
				return a
			}
			a.Head.Labels = append(a.Head.Labels, r[i].label)
			a.Body, _ = binary.Append(a.Body, binary.LittleEndian, ring(m.routes[r[i].label][:]).window(last)) // cannot fail
		}
	}
	return a
}

// update calls fetch repeatedly until it has received the newest step. It starts a few steps before the newest known step, because
// those steps were still incomplete at the last update.
func (s *share) update(routes int, ask func(shareQuestion) (group.Message[shareHead], error)) {
	for since := max(s.newest, windowSteps) - windowSteps; ; since = s.newest + 1 {
		a, err := ask(shareQuestion{since, routes})
		if err == nil {
			err = s.take(a)
		}
		if err != nil {
			s.shareHead = shareHead{Unavailable: err.Error()}
			s.routes = nil
		}
		if s.Steps < stepsPerAnswer || s.newest < since {
			return
		}
	}
}

// take decodes a response and stores its content.
func (s *share) take(a group.Message[shareHead]) error {
	steps := make([]step, min(max(0, a.Head.Steps), stepsPerAnswer))
	routes := make([]counts, len(a.Head.Labels))
	body := bytes.NewReader(a.Body)
	if err := errors.Join(binary.Read(body, binary.LittleEndian, steps), binary.Read(body, binary.LittleEndian, routes)); err != nil {
		return fmt.Errorf("its answer cannot be read: %w", err)
	}
	s.shareHead = a.Head
	s.routes = map[string]counts{}
	for _, one := range steps {
		*ring(s.hour[:]).at(one.Number), s.newest = one.Counts, one.Number
	}
	for i, label := range a.Head.Labels {
		s.routes[label] = routes[i]
	}
	return nil
}

// Handler serves this host's statistics to the other hosts.
func (g *Group) Handler() http.Handler {
	return group.Handler(func(_ context.Context, q group.Message[shareQuestion]) group.Message[shareHead] {
		return g.Meter.share(q.Head)
	})
}

// refresh fetches the statistics of the other hosts, unless the cached copies are recent and have enough routes. It keeps the history
// of a host that has left the group, so that past values in the charts do not change.
func (g *Group) refresh(ctx context.Context, routes int) {
	if time.Since(g.asked) < readInterval && routes <= g.routes {
		return
	}
	// not canceled with this caller, because the result is cached
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTimeout)
	defer cancel()
	others := map[string]*share{}
	for name, s := range g.others {
		if s.newest+hourSteps > stepOf(time.Now()) {
			s.shareHead, s.routes, others[name] = shareHead{Unavailable: "it is not a member of the group"}, nil, s
		}
	}
	// The error means that the VIP process, which knows the group's members, is down. The status overview already reports that.
	results, _ := group.CallAll(ctx, g.Channel, func(ctx context.Context, host string) (*share, error) {
		s := cmp.Or(others[host], new(share))
		s.update(routes, func(q shareQuestion) (group.Message[shareHead], error) {
			return group.Ask[shareHead](ctx, g.Channel, host, group.Message[shareQuestion]{Head: q})
		})
		return s, nil // update records a failure in s.Unavailable
	})
	for _, result := range results {
		others[result.Host] = result.Response
	}
	g.others = others
	g.asked = time.Now()
	g.routes = routes
}

// Traffic returns the figures of the whole group, or of one host if onlyHost is set. Each list has at most top routes. The result is
// nil if no other host is known. An unknown onlyHost gives an error that wraps ErrUnknownHost.
func (g *Group) Traffic(ctx context.Context, top int, only string) (*GroupTraffic, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refresh(ctx, top+spareRoutes)
	names := append([]string{g.Host}, slices.Sorted(maps.Keys(g.others))...)
	if only != "" && !slices.Contains(names, only) {
		return nil, fmt.Errorf("%w: %q; write one of %v", ErrUnknownHost, only, names)
	}
	if len(g.others) == 0 {
		return nil, nil
	}
	own := new(share)
	own.update(top+spareRoutes, func(q shareQuestion) (group.Message[shareHead], error) { return g.Meter.share(q), nil })
	t := &GroupTraffic{Only: only}
	var counted []*share
	for _, name := range names {
		s := cmp.Or(g.others[name], own)
		t.Hosts = append(t.Hosts, HostTraffic{name, s.Window.figures(s.Seconds), s.Unavailable})
		if only == "" || only == name {
			counted = append(counted, s)
		}
	}
	t.Traffic = addUp(counted, top)
	return t, nil
}

// total sums the counts of several hosts. It sums their request rates separately, because the hosts have measured over periods of
// different length.
type total struct {
	counts
	rate float64
}

func (t *total) add(c counts, seconds float64) {
	t.counts.add(&c)
	t.rate += float64(c.Requests) / max(1, seconds)
}

func (t *total) figures() Figures { return t.counts.figures(float64(t.Requests) / t.rate) }

// addUp merges the statistics of several hosts. The result is marked Unavailable only if all hosts are unavailable.
func addUp(shares []*share, top int) (t Traffic) {
	sum := &Meter{now: time.Now()}
	window := total{}
	routes := map[string]*total{}
	for _, s := range shares {
		for i := range s.hour {
			if one := &s.hour[i]; stepOf(sum.now)-one.Number <= hourSteps {
				ring(sum.hour[:]).at(one.Number).add(&one.Counts)
			}
		}
		window.add(s.Window, s.Seconds)
		for label, c := range s.routes {
			routes[label] = cmp.Or(routes[label], new(total))
			routes[label].add(c, s.Seconds)
		}
		t.WindowSeconds = max(t.WindowSeconds, round(s.Seconds, 10))
	}
	if !slices.ContainsFunc(shares, func(s *share) bool { return s.Unavailable == "" }) {
		t.Unavailable = shares[0].Unavailable
	}
	busiest := ranking{most: top}
	failing := ranking{most: top}
	for label, r := range routes {
		busiest.offer(ranked{label, r.Requests})
		failing.offer(ranked{label, r.Errors})
	}
	figures := func(label string) Figures { return routes[label].figures() }
	t.Now, t.Hour, t.Busiest, t.Failing = window.figures(), sum.series(), busiest.list(figures), failing.list(figures)
	t.Failures = addUpFailures(shares, routes)
	return t
}
