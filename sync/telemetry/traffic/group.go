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

// Each host counts only its own requests, so a host fetches the counts and the top routes of all other hosts. It caches their counts, so
// later fetches transfer only the newest ones.

const (
	// fetchTimeout is the longest that an unresponsive host can delay the result.
	fetchTimeout = 1500 * time.Millisecond
	// stepsPerResponse limits the history in one response to half an hour. A message between hosts has a maximum size. With this limit, the
	// steps fill less than half of a message, and the rest is free for routes.
	stepsPerResponse = hourRingSteps / 2
	// spareRoutes is the number of extra routes to request from each host, because a top route of the group may rank lower on one host.
	spareRoutes = 20
)

// ErrUnknownHost reports that no host of the group has the name.
var ErrUnknownHost = errors.New("no such host")

var errOtherFormat = errors.New("it runs another release, whose statistics have another format: finish the upgrade")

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
	// DownHosts returns the other hosts that are known to be down, each with the time since when.
	DownHosts func(context.Context) map[string]time.Time

	mu             sync.Mutex // guards the fields below
	fetchedAt      time.Time
	lastRouteLimit int                   // how many routes the last fetch requested
	others         map[string]*hostStats // by host name
}

// hostStats is a copy of one host's statistics: its last hour in 10-second steps, and the current counts of its top routes.
type hostStats struct {
	statsHeader // from the host's last response
	hour        [hourRingSteps]step
	newestStep  uint32
	routes      map[string]counts // each route's counts in the window, by label (a string that identifies the route)
	leftAt      time.Time         // when the host was first missed among the members; zero for a member
}

// markUnavailable discards the newest step, which was still in progress when it was fetched and would show as a drop in traffic.
func (s *hostStats) markUnavailable(why string) {
	if s.Unavailable == "" {
		s.hour[s.newestStep%hourRingSteps] = step{}
	}
	s.statsHeader = statsHeader{Unavailable: why}
	s.routes = nil
}

// countNothingSince records that the host has served no requests since a time. If it returns with figures for that period, they win.
func (s *hostStats) countNothingSince(since time.Time) {
	currentStep := stepOf(time.Now())
	for number := max(stepOf(since)+1, currentStep-hourSteps); number <= currentStep; number++ {
		ring(s.hour[:]).getOrReset(number)
	}
}

type statsRequest struct {
	Format     int    `json:"format"` // the countsFormat that the asking host reads
	Since      uint32 `json:"since"`  // the number of the first step
	RouteLimit int    `json:"routes"`
}

// statsHeader is the JSON part of the response. The binary body holds the steps, followed by the counts of each route in Labels.
type statsHeader struct {
	Format      int     `json:"format"`
	Unavailable string  `json:"unavailable,omitempty"`
	Seconds     float64 `json:"seconds"` // the length of the period that Window covers
	Window      counts  `json:"window"`  // the host's counts in the newest windowSteps steps
	StepCount   int     `json:"steps"`
	// Labels identifies the busiest routes and the routes with the most errors.
	Labels     []string          `json:"labels"`
	Failures   []failure.Summary `json:"failures,omitempty"`
	Streaks    []failure.Summary `json:"streaks,omitempty"`
	Unanswered []failure.Summary `json:"unanswered,omitempty"`
	HasAnswers bool              `json:"hasAnswers,omitempty"`
}

func (m *Meter) statsResponse(request statsRequest) group.Message[statsHeader] {
	if request.Format != countsFormat {
		return group.Message[statsHeader]{Error: errOtherFormat.Error()}
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	currentStep := stepOf(cmp.Or(m.polledAt, time.Now()))
	lastHour := ring(m.hour[:])
	response := group.Message[statsHeader]{
		Head: statsHeader{Format: countsFormat, Seconds: max(1, m.measuredSeconds), Window: lastHour.sumWindow(currentStep)},
	}
	if m.pollErr != nil {
		response.Head.Unavailable = m.pollErr.Error()
	}
	firstStep := max(request.Since, currentStep-hourSteps)
	for number := firstStep; number <= currentStep && response.Head.StepCount < stepsPerResponse; number++ {
		if c, found := lastHour.find(number); found {
			// binary.Append cannot fail for a type of fixed size.
			response.Body, _ = binary.Append(response.Body, binary.LittleEndian, step{Number: number, Counts: *c})
			response.Head.StepCount++
		}
	}
	failures, failureBytes := fitIntoMessage(m.summarizeFailures(listedFailures), 8<<10)
	streaks, streakBytes := fitIntoMessage(m.summarizeStreaks(), 2<<10)
	unanswered, unansweredBytes := fitIntoMessage(m.summarizeUnanswered(), 4<<10)
	response.Head.Failures, response.Head.Streaks, response.Head.Unanswered = failures, streaks, unanswered
	response.Head.HasAnswers = len(m.answeredAt) > 0
	m.appendTopRoutes(&response, request.RouteLimit, currentStep, failureBytes+streakBytes+unansweredBytes)
	return response
}

// extraBytes is the part of the message that is needed for other things than the current body.
func (m *Meter) appendTopRoutes(response *group.Message[statsHeader], limit int, currentStep uint32, extraBytes int) {
	// A label looks like "a.test\nshop/web\nweb\n80". In JSON, it also needs quotes, a comma, and escapes for up to four newlines.
	const jsonOverheadPerLabel = len(`"\n\n\n\n",`)
	busiest, failing := m.rank(limit)
	// Take routes from the two rankings in turn, so that both keep their top entries if the message fills up.
	for i := range limit {
		for _, ranked := range [][]routeCount{busiest.top, failing.top} {
			if i >= len(ranked) || slices.Contains(response.Head.Labels, ranked[i].label) {
				continue
			}
			label := ranked[i].label
			extraBytes += len(label) + jsonOverheadPerLabel
			if len(response.Body)+extraBytes > group.MaxBodyBytes {
				return
			}
			response.Head.Labels = append(response.Head.Labels, label)
			window := ring(m.routes[label][:]).sumWindow(currentStep)
			response.Body, _ = binary.Append(response.Body, binary.LittleEndian, window) // cannot fail
		}
	}
}

// One response holds at most stepsPerResponse steps, so update calls fetch until it has received the newest step.
func (s *hostStats) update(routeLimit int, fetch func(statsRequest) (group.Message[statsHeader], error)) {
	// Fetch the last few known steps again, because they may still have been incomplete at the previous update.
	since := s.newestStep - min(s.newestStep, windowSteps) // min prevents an unsigned underflow
	for {
		response, err := fetch(statsRequest{Format: countsFormat, Since: since, RouteLimit: routeLimit})
		if err == nil {
			err = s.applyResponse(response)
		}
		if err != nil {
			s.markUnavailable(err.Error())
			return
		}
		mayHaveMore := response.Head.StepCount >= stepsPerResponse
		madeProgress := s.newestStep >= since // false if a faulty host has sent only older steps, which would loop forever
		if !mayHaveMore || !madeProgress {
			return
		}
		since = s.newestStep + 1
	}
}

func (s *hostStats) applyResponse(response group.Message[statsHeader]) error {
	if response.Head.Format != countsFormat {
		return errOtherFormat
	}
	stepCount := min(max(0, response.Head.StepCount), stepsPerResponse) // The number comes from another host, so keep it in range.
	steps := make([]step, stepCount)
	routes := make([]counts, len(response.Head.Labels))
	body := bytes.NewReader(response.Body)
	err := errors.Join(binary.Read(body, binary.LittleEndian, steps), binary.Read(body, binary.LittleEndian, routes))
	if err != nil {
		return fmt.Errorf("its answer cannot be read: %w", err)
	}
	s.statsHeader = response.Head
	s.routes = map[string]counts{}
	for _, received := range steps {
		slot := ring(s.hour[:]).getOrReset(received.Number)
		*slot = received.Counts
		s.newestStep = received.Number
	}
	for i, label := range response.Head.Labels {
		s.routes[label] = routes[i]
	}
	return nil
}

func (g *Group) Handler() http.Handler {
	return group.Handler(func(_ context.Context, q group.Message[statsRequest]) group.Message[statsHeader] {
		return g.Meter.statsResponse(q.Head)
	})
}

// refresh keeps the history of a host that has left the group, so that past values in the charts do not change.
func (g *Group) refresh(ctx context.Context, routeLimit int) {
	isRecent := time.Since(g.fetchedAt) < readInterval
	if isRecent && routeLimit <= g.lastRouteLimit {
		return
	}
	// The fetch is not canceled with this caller, because other callers will use the cached result.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fetchTimeout)
	defer cancel()
	downSince := g.DownHosts(ctx)
	results, err := group.CallAll(ctx, g.Channel, func(ctx context.Context, host string) (*hostStats, error) {
		s := cmp.Or(g.others[host], new(hostStats))
		s.leftAt = time.Time{}
		s.update(routeLimit, func(request statsRequest) (group.Message[statsHeader], error) {
			return group.SendMessage[statsHeader](ctx, g.Channel, host, group.Message[statsRequest]{Head: request})
		})
		return s, nil // update records a failure in s.Unavailable
	})
	others := map[string]*hostStats{}
	for _, result := range results {
		others[result.Host] = result.Response
	}
	for name, s := range g.others {
		if hasDataInLastHour := s.newestStep+hourSteps > stepOf(time.Now()); others[name] == nil && hasDataInLastHour {
			others[name] = s
			s.markUnavailable("it is not in the group")
			// CallAll fails only if the VIP process, which knows the members, is down. The host may then still be serving.
			if err == nil {
				s.leftAt = cmp.Or(s.leftAt, time.Now())
				s.countNothingSince(s.leftAt)
			}
		}
	}
	for name, since := range downSince {
		if others[name] == nil && time.Since(since) < time.Hour { // It went down before anybody asked for its figures.
			others[name] = &hostStats{statsHeader: statsHeader{Unavailable: "it is down"}}
		}
		if s := others[name]; s != nil && s.Unavailable != "" {
			s.countNothingSince(since)
		}
	}
	g.others = others
	g.fetchedAt = time.Now()
	g.lastRouteLimit = routeLimit
}

// Traffic returns the figures of the whole group. Each list has at most top routes. The result is nil if no other host is known.
func (g *Group) Traffic(ctx context.Context, top int) *GroupTraffic {
	whole, _, _ := g.TrafficAndPart(ctx, top, "") // Only a host's name can be wrong.
	return whole
}

// TrafficAndPart is like Traffic, and also returns the part of one host, from the same moment. Without a host, part is whole. An unknown
// host gives an error that wraps ErrUnknownHost.
func (g *Group) TrafficAndPart(ctx context.Context, top int, host string) (whole, part *GroupTraffic, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refresh(ctx, top+spareRoutes)
	names := append([]string{g.Host}, slices.Sorted(maps.Keys(g.others))...)
	if host != "" && !slices.Contains(names, host) {
		return nil, nil, fmt.Errorf("%w: %q; write one of %v", ErrUnknownHost, host, names)
	}
	if len(g.others) == 0 {
		return nil, nil, nil
	}
	localStats := new(hostStats)
	localStats.update(top+spareRoutes, func(request statsRequest) (group.Message[statsHeader], error) {
		return g.Meter.statsResponse(request), nil
	})
	whole = new(GroupTraffic)
	var all []*hostStats
	for _, name := range names {
		s := cmp.Or(g.others[name], localStats) // only this host is missing from the map
		whole.Hosts = append(whole.Hosts, HostTraffic{Name: name, Now: s.Window.figures(s.Seconds), Unavailable: s.Unavailable})
		all = append(all, s)
	}
	whole.Traffic = mergeHostStats(all, top)
	if host == "" {
		return whole, whole, nil
	}
	selected := []*hostStats{cmp.Or(g.others[host], localStats)}
	return whole, &GroupTraffic{Traffic: mergeHostStats(selected, top), Only: host, Hosts: whole.Hosts}, nil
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

// counts.figures needs a single period to divide by, so this method passes the period that gives the summed rate.
func (t *total) figures() Figures {
	seconds := float64(t.Requests) / t.rate
	return t.counts.figures(seconds)
}

// mergeHourSeries leaves a gap for each step that some host lacks. That host may have owned the VIPs, so the sum of the others could look
// like an outage.
func mergeHourSeries(hosts []*hostStats) Series {
	combined := &Meter{polledAt: time.Now()}
	currentStep := stepOf(combined.polledAt)
	for number := currentStep - hourSteps; number < currentStep; number++ {
		var sum counts
		isComplete := true
		for _, s := range hosts {
			c, found := ring(s.hour[:]).find(number)
			isComplete = isComplete && found
			sum.add(c)
		}
		if isComplete {
			*ring(combined.hour[:]).getOrReset(number) = sum
		}
	}
	return combined.series()
}

func mergeHostStats(hosts []*hostStats, top int) (t Traffic) {
	t.Hour = mergeHourSeries(hosts)
	window := total{}
	routes := map[string]*total{}
	for _, s := range hosts {
		window.add(s.Window, s.Seconds)
		for label, c := range s.routes {
			routes[label] = cmp.Or(routes[label], new(total))
			routes[label].add(c, s.Seconds)
		}
		t.Streaks = append(t.Streaks, s.Streaks...)
		t.Unanswered = append(t.Unanswered, s.Unanswered...)
		t.HasAnswers = t.HasAnswers || s.HasAnswers
		t.WindowSeconds = max(t.WindowSeconds, round(s.Seconds, 10))
	}
	anyHostAvailable := slices.ContainsFunc(hosts, func(s *hostStats) bool { return s.Unavailable == "" })
	if !anyHostAvailable {
		t.Unavailable = hosts[0].Unavailable
	}
	busiest := ranking{limit: top}
	failing := ranking{limit: top}
	for label, r := range routes {
		busiest.add(routeCount{label, r.Requests})
		failing.add(routeCount{label, r.Errors})
	}
	figures := func(label string) Figures { return routes[label].figures() }
	t.Now = window.figures()
	t.Busiest = busiest.list(figures)
	t.Failing = failing.list(figures)
	t.Failures = mergeFailures(hosts, routes)
	failure.Rank(t.Streaks)
	failure.Rank(t.Unanswered)
	return t
}
