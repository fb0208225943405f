package traffic

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"headgate/gateway/failure"
	"headgate/gateway/model"
)

// "Counts" are raw sums, and "figures" are derived from them: the request rate, the share of errors, and latency percentiles. A "label" is
// the text that identifies a route by its host name, Kubernetes object and Service port.

const (
	stepSeconds = 10
	// windowSteps is the length of the window from which the current figures are computed: the step in progress and the three before it.
	windowSteps = 4
	hourSteps   = 3600 / stepSeconds
	// hourRingSteps is the size of a ring for one hour of complete steps, the step in progress, and one spare slot.
	hourRingSteps = hourSteps + 2
	// maxRoutes limits the memory use to about 50 MiB. Requests for further routes count only toward the host's totals.
	maxRoutes = 100_000
)

// step holds the counts of the ten seconds that begin at the Unix time Number*stepSeconds.
type step struct {
	Number uint32 `json:"Number"`
	Counts counts `json:"Counts"`
}

type ring []step

func (r ring) getOrReset(number uint32) *counts {
	s := &r[int(number)%len(r)]
	if s.Number != number {
		*s = step{Number: number}
	}
	return &s.Counts
}

// The number 0 marks an unused slot.
func (r ring) find(number uint32) (*counts, bool) {
	s := &r[int(number)%len(r)]
	return &s.Counts, s.Number == number && number != 0
}

func (r ring) sumWindow(currentStep uint32) (sum counts) {
	for back := range uint32(windowSteps) {
		if c, found := r.find(currentStep - back); found {
			sum.add(c)
		}
	}
	return sum
}

func stepOf(t time.Time) uint32 { return uint32(t.Unix() / stepSeconds) }

// Meter holds the request statistics of this edge host: the totals of the last hour, and the current window for each route. The zero
// value is ready to use. It is safe for concurrent use.
type Meter struct {
	mu       sync.RWMutex
	hour     [hourRingSteps]step
	routes   map[string]*[windowSteps]step // each route's window, also used as a ring; by label
	polledAt time.Time
	// measuredSeconds is how much of the window has been measured, and is the divisor for rates. It is normally 30 to 40, depending on how far
	// the current step has progressed. Shortly after the daemon's start, it is less.
	measuredSeconds float64
	measuringSince  time.Time
	pollErr         error

	failures failureHistory
	streaks  map[string]*streak // by label
	// answeredAt has the Unix time of each route whose latest outcome is an answer, by label.
	answeredAt map[string]uint32
	upstreams  upstreamHistory
	// servedVIPs is 0 without outcomes, so that a VIP that has left earlier does not erase later ones.
	servedVIPs int
}

func (m *Meter) advanceWindow(now time.Time) {
	now = now.Round(0) // strips the monotonic reading, because nginx's timestamps use the wall clock
	currentStep := stepOf(now)
	if currentStep != stepOf(m.polledAt) {
		m.expireAnswers(now)
		maps.DeleteFunc(m.routes, func(_ string, steps *[windowSteps]step) bool {
			isInWindow := func(s step) bool { return currentStep-s.Number < windowSteps }
			return !slices.ContainsFunc(steps[:], isInWindow)
		})
	}
	if len(m.routes) == 0 {
		m.routes = map[string]*[windowSteps]step{} // frees the old map's memory, since Go maps never shrink
	}
	if m.measuringSince.IsZero() || now.Before(m.measuringSince) { // the first poll, or the clock was set back
		m.measuringSince = now
	}
	m.polledAt = now
}

func (m *Meter) Add(now time.Time, report []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advanceWindow(now)
	currentStep := stepOf(now)
	ring(m.hour[:]).getOrReset(currentStep) // creates the step, so that it shows as zero and not as unmeasured
	m.pollErr = decodeReport(report, func(second uint32, label []byte, c *counts, hasAnswer bool) {
		m.addRecord(currentStep, second, label, c)
		if hasAnswer {
			m.addAnswer(min(second, uint32(now.Unix())), label)
		}
	})
	firstStepOfWindow := int64(currentStep) - windowSteps + 1
	windowStart := time.Unix(firstStepOfWindow*stepSeconds, 0)
	measured := min(m.polledAt.Sub(windowStart), m.polledAt.Sub(m.measuringSince))
	m.measuredSeconds = max(1, measured.Seconds())
}

// The caller holds m.mu.
func (m *Meter) addRecord(currentStep, second uint32, label []byte, c *counts) {
	stepNumber := min(second/stepSeconds, currentStep) // a timestamp in the future counts as now
	ageInSteps := currentStep - stepNumber
	if ageInSteps > hourSteps {
		return
	}
	// The proxy may have queued records before the first poll. Extend the measured period back to them, or rates would be too high.
	// A record covers the second before its timestamp.
	if recordStart := int64(second) - 1; recordStart < m.measuringSince.Unix() {
		m.measuringSince = time.Unix(recordStart, 0)
	}
	ring(m.hour[:]).getOrReset(stepNumber).add(c)

	if ageInSteps >= windowSteps {
		return
	}
	// While the proxy's queue is nearly full, the proxy sends only the sum of all routes, under this label. That sum belongs to no route.
	if string(label) == overflowLabel {
		return
	}
	steps := m.routes[string(label)]
	if steps == nil {
		if len(m.routes) >= maxRoutes {
			return
		}
		steps = new([windowSteps]step)
		m.routes[string(label)] = steps
	}
	ring(steps[:]).getOrReset(stepNumber).add(c)
}

func (m *Meter) recordFetchError(now time.Time, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advanceWindow(now)
	m.measuredSeconds = max(1, m.measuredSeconds) // It is a divisor, and is still 0 if the first poll fails.
	m.pollErr = err
}

// Route does not allocate.
func (m *Meter) Route(host model.HostName, sources ...model.Source) Figures {
	var buffer [256]byte
	m.mu.RLock()
	defer m.mu.RUnlock()
	var sum counts
	for _, source := range sources {
		label := AppendLabel(buffer[:0], host, source)
		if steps := m.routes[string(label)]; steps != nil {
			window := ring(steps[:]).sumWindow(stepOf(m.polledAt))
			sum.add(&window)
		}
	}
	if sum == (counts{}) {
		return Figures{}
	}
	return sum.figures(m.measuredSeconds)
}

// Traffic holds the statistics of this host or, inside a GroupTraffic, of several hosts.
type Traffic struct {
	// Unavailable says why there are no new figures. It is "" if the figures are current.
	Unavailable string `json:"unavailable,omitempty"`
	// WindowSeconds is the period that Now, Busiest and Failing cover. It is 30 to 40 seconds, or less shortly after the daemon's start.
	WindowSeconds float64        `json:"windowSeconds"`
	Now           Figures        `json:"now"`
	Hour          Series         `json:"hour"`
	Busiest       []RouteFigures `json:"busiest"`
	Failing       []RouteFigures `json:"failing"`
	// Failures says why requests have failed in the last five minutes. It has the 50 most important entries.
	Failures []failure.Summary `json:"failures,omitempty"`
	// Streaks lists the routes whose last five or more requests on one host have all failed, however few requests they get.
	Streaks []failure.Summary `json:"streaks,omitempty"`
	// Unanswered lists the routes whose last three or more requests on one host have gone without an answer, whatever the reason.
	Unanswered []failure.Summary `json:"unanswered,omitempty"`
	// HasAnswers is set if the latest request of some route has succeeded, within the last two minutes.
	HasAnswers bool `json:"hasAnswers,omitempty"`
}

// Series has one value for each step, the oldest first. A value is null if it was not measured.
type Series struct {
	Start       time.Time  `json:"start"`
	StepSeconds int        `json:"stepSeconds"`
	Rate        []*float64 `json:"rate"`
	ErrorShare  []*float64 `json:"errorShare"`
	P50Ms       []*float64 `json:"p50Ms"`
	P99Ms       []*float64 `json:"p99Ms"`
}

func (m *Meter) Traffic(top int) Traffic {
	m.mu.RLock()
	defer m.mu.RUnlock()
	currentStep := stepOf(m.polledAt)
	busiest, failing := m.rank(top)
	sum := ring(m.hour[:]).sumWindow(currentStep)
	windowSeconds := round(m.measuredSeconds, 10)
	t := Traffic{
		WindowSeconds: windowSeconds, Now: sum.figures(m.measuredSeconds), Hour: m.series(),
		Busiest: busiest.list(m.figuresOf), Failing: failing.list(m.figuresOf), Failures: m.summarizeFailures(listedFailures),
		Streaks: m.summarizeStreaks(), Unanswered: m.summarizeUnanswered(), HasAnswers: len(m.answeredAt) > 0,
	}
	if m.pollErr != nil {
		t.Unavailable = m.pollErr.Error()
	}
	return t
}

// Failing returns only the routes with the most errors, which is much cheaper than Traffic while no request fails.
func (m *Meter) Failing(top int) []RouteFigures {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if ring(m.hour[:]).sumWindow(stepOf(m.polledAt)).Errors == 0 {
		return nil
	}
	_, failing := m.rank(top)
	return failing.list(m.figuresOf)
}

func (m *Meter) figuresOf(label string) Figures {
	window := ring(m.routes[label][:]).sumWindow(stepOf(m.polledAt))
	return window.figures(m.measuredSeconds)
}

func (m *Meter) rank(top int) (busiest, failing ranking) {
	currentStep := stepOf(m.polledAt)
	busiest = ranking{limit: top}
	failing = ranking{limit: top}
	for label, steps := range m.routes {
		var requests, errors uint32
		for i := range steps {
			if s := &steps[i]; currentStep-s.Number < windowSteps {
				requests += s.Counts.Requests
				errors += s.Counts.Errors
			}
		}
		busiest.add(routeCount{label, requests})
		failing.add(routeCount{label, errors})
	}
	return busiest, failing
}

func (m *Meter) series() Series {
	first := stepOf(cmp.Or(m.polledAt, time.Now())) - hourSteps
	column := func() []*float64 { return make([]*float64, hourSteps) }
	s := Series{
		Start: time.Unix(int64(first)*stepSeconds, 0).UTC(), StepSeconds: stepSeconds,
		Rate: column(), ErrorShare: column(), P50Ms: column(), P99Ms: column(),
	}
	for i := range uint32(hourSteps) {
		if c, found := ring(m.hour[:]).find(first + i); found {
			f := c.figures(stepSeconds)
			s.Rate[i] = &f.Rate
			s.ErrorShare[i] = &f.ErrorShare
			if f.P99Ms > 0 { // percentiles stay null for a step without requests
				s.P50Ms[i] = &f.P50Ms
				s.P99Ms[i] = &f.P99Ms
			}
		}
	}
	return s
}

type routeCount struct {
	label string
	count uint32
}

func (c routeCount) compare(b routeCount) int {
	if c.count != b.count {
		return cmp.Compare(b.count, c.count)
	}
	return cmp.Compare(c.label, b.label)
}

type ranking struct {
	limit int
	top   []routeCount
}

func (r *ranking) add(route routeCount) {
	if route.count == 0 || r.limit <= 0 {
		return
	}
	isFull := len(r.top) == r.limit
	if isFull && route.compare(r.top[r.limit-1]) > 0 {
		return
	}
	at, _ := slices.BinarySearchFunc(r.top, route, routeCount.compare)
	r.top = slices.Insert(r.top, at, route)
	r.top = r.top[:min(len(r.top), r.limit)]
}

func (r *ranking) list(figures func(label string) Figures) []RouteFigures {
	list := make([]RouteFigures, len(r.top))
	for i, route := range r.top {
		list[i] = RouteFigures{ParseLabel(route.label), figures(route.label)}
	}
	return list
}
