package traffic

import (
	"bytes"
	"encoding/json"
	"maps"
	"time"

	"headgate/gateway/failure"
)

// Time is divided into "steps" of 10 seconds, and stepOf(t) is the number of the step that contains t. Failures are summed over two
// periods: the last five minutes (recentSteps), and the last 30 to 40 seconds (windowSteps), for which the Meter also counts all requests.

const (
	// recentSteps is the number of 10-second steps for which failures are remembered. Five minutes give a user who has just seen an error
	// the time to look it up.
	recentSteps = 30
	recentTime  = recentSteps * stepSeconds * time.Second
	// maxRemembered limits the size of each map in failureHistory. Routine failures, such as requests that match no route, may fill only
	// half of the map byRouteAndReason. So there is always room for faults.
	maxRemembered  = 10_000
	listedFailures = 50
)

// failureGroup counts the failed requests with the same route and reason. It is one line of an nginx worker's report, which
// lua/headgate/telemetry/failure_report.lua writes.
type failureGroup struct {
	Second int64          `json:"second"` // Unix time
	Route  string         `json:"route"`
	Reason failure.Reason `json:"reason"`
	Count  uint32         `json:"count"`
	// Endpoints is the set of backend addresses at which the requests failed. It is set only for faults.
	Endpoints map[string]bool `json:"endpoints"`
	// Overflow marks a group that sums up the failures that did not fit into the worker's table. Their routes are unknown.
	Overflow bool            `json:"overflow"`
	Samples  []failureSample `json:"samples"`

	class failure.Class
}

// failureSample describes one failed request. Most of its strings come from the client, and cannot be trusted.
type failureSample struct {
	Status    int    `json:"status"`
	Method    string `json:"method"`
	Host      string `json:"host"`
	Path      string `json:"path"`
	RequestID string `json:"requestID"`
	Endpoint  string `json:"endpoint"`
	Client    string `json:"client"`
}

func decodeFailures(report []byte) (groups []failureGroup) {
	classes := map[failure.Reason]failure.Class{}
	for line := range bytes.Lines(report) {
		var group failureGroup
		if json.Unmarshal(line, &group) != nil {
			continue
		}
		if classes[group.Reason] == "" {
			classes[group.Reason] = failure.Describe(group.Reason).Class
		}
		group.class = classes[group.Reason]
		groups = append(groups, group)
	}
	return groups
}

type routeAndReason struct {
	route  string
	reason failure.Reason
}

// failureCounts counts the failures of one route and reason in each 10-second step. steps is a ring buffer. The slot for a step is its
// number modulo recentSteps, and each slot stores the number of the step that it currently holds.
type failureCounts struct {
	steps         [recentSteps]struct{ number, count uint32 }
	lastFailureAt time.Time
}

type endpointFailure struct {
	reason failure.Reason
	at     time.Time
}

type failureHistory struct {
	byRouteAndReason map[routeAndReason]*failureCounts
	endpoints        map[string]endpointFailure // by address
	// unroutedHostnames has the host names of sampled requests that have matched no route.
	unroutedHostnames map[string]time.Time
}

func (m *Meter) addFailures(now time.Time, groups []failureGroup) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.addToStreaks(now, groups)
	h := &m.failures
	if h.byRouteAndReason == nil {
		h.byRouteAndReason = map[routeAndReason]*failureCounts{}
		h.endpoints = map[string]endpointFailure{}
		h.unroutedHostnames = map[string]time.Time{}
	}
	expired := func(at time.Time) bool { return now.Sub(at).Abs() > recentTime } // Abs also expires entries after the clock was set back.
	maps.DeleteFunc(h.byRouteAndReason, func(_ routeAndReason, c *failureCounts) bool { return expired(c.lastFailureAt) })
	maps.DeleteFunc(h.endpoints, func(_ string, e endpointFailure) bool { return expired(e.at) })
	maps.DeleteFunc(h.unroutedHostnames, func(_ string, at time.Time) bool { return expired(at) })
	for _, group := range groups {
		at := time.Unix(min(group.Second, now.Unix()), 0).UTC()
		if !group.Overflow && !expired(at) {
			h.count(at, group)
			h.rememberDetails(at, group)
		}
	}
}

func (h *failureHistory) count(at time.Time, group failureGroup) {
	key := routeAndReason{group.Route, group.Reason}
	if h.byRouteAndReason[key] == nil {
		limit := maxRemembered
		if group.class == failure.Routine {
			limit = maxRemembered / 2
		}
		if len(h.byRouteAndReason) >= limit {
			return
		}
		h.byRouteAndReason[key] = &failureCounts{}
	}
	h.byRouteAndReason[key].lastFailureAt = at
	slot := &h.byRouteAndReason[key].steps[stepOf(at)%recentSteps]
	if slot.number != stepOf(at) { // the slot still holds an older step
		slot.number = stepOf(at)
		slot.count = 0
	}
	slot.count += group.Count
}

func (h *failureHistory) rememberDetails(at time.Time, group failureGroup) {
	for address := range group.Endpoints {
		if len(h.endpoints) < maxRemembered {
			h.endpoints[address] = endpointFailure{group.Reason, at}
		}
	}
	for _, sample := range group.Samples {
		matchedNoRoute := ParseLabel(group.Route).Service == ""
		if matchedNoRoute && len(h.unroutedHostnames) < maxRemembered {
			h.unroutedHostnames[sample.Host] = at
		}
	}
}

// Failures lists the failures of the last five minutes by route and reason. The most frequent come first, except that
// routine failures come last.
func (m *Meter) Failures() []failure.Summary {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.summarizeFailures(maxRemembered)
}

// In each summary, Recent counts the failures of the last five minutes, and Failed only those of the last 30 to 40 seconds. The caller
// holds m.mu.
func (m *Meter) summarizeFailures(limit int) (list []failure.Summary) {
	currentStep := stepOf(m.polledAt)
	for key, counted := range m.failures.byRouteAndReason {
		s := summaryOf(key.route, key.reason, counted.lastFailureAt)
		for _, slot := range &counted.steps {
			age := currentStep - slot.number
			if age < recentSteps {
				s.Recent += uint64(slot.count)
			}
			if age < windowSteps {
				s.Failed += uint64(slot.count)
			}
		}
		if routeSteps := m.routes[key.route]; routeSteps != nil {
			totalsInWindow := ring(routeSteps[:]).sumWindow(currentStep)
			s.Requests = uint64(totalsInWindow.Requests)
		}
		if streak := m.streaks[key.route]; streak != nil {
			s.Ended = streak.IsOver
		}
		s.Requests = max(s.Requests, s.Failed) // The two counts arrive in separate reports, so Failed can be ahead.
		if s.Recent > 0 {
			list = append(list, s)
		}
	}
	failure.Rank(list)
	return list[:min(len(list), limit)]
}

func summaryOf(label string, reason failure.Reason, last time.Time) failure.Summary {
	r := ParseLabel(label)
	return failure.Summary{Host: r.Host, Kind: r.Kind, Object: r.Object, Service: r.Service, Port: r.Port, Reason: reason, Last: last}
}

// RouteOf returns the route whose failures a summary counts.
func RouteOf(s failure.Summary) RouteKey {
	return RouteKey{Host: s.Host, Kind: s.Kind, Object: s.Object, Service: s.Service, Port: s.Port}
}

// LastError returns the newest fault of the last five minutes at an endpoint such as "10.0.0.1:80", or nil.
func (m *Meter) LastError(address string) *failure.EndpointError {
	m.mu.RLock()
	defer m.mu.RUnlock()
	last, found := m.failures.endpoints[address]
	if !found {
		return nil
	}
	return &failure.EndpointError{Reason: last.reason, SecondsAgo: max(0, int(m.polledAt.Sub(last.at).Seconds()))}
}

// WasUnrouted reports whether a recent request for a host name is known to have matched no route.
func (m *Meter) WasUnrouted(host string) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	_, found := m.failures.unroutedHostnames[host]
	return found
}

// fitIntoMessage returns the first summaries whose JSON has at most maxBytes, and its size.
func fitIntoMessage(all []failure.Summary, maxBytes int) (list []failure.Summary, size int) {
	for _, s := range all {
		s.Explanation = "" // the receiver derives both texts from the reason
		s.Advice = ""
		encoded, err := json.Marshal(s)
		if err != nil || size+len(encoded) > maxBytes {
			break
		}
		size += len(encoded) + len(",")
		list = append(list, s)
	}
	return list, size
}

// routes holds the request totals of all hosts, by route label.
func mergeFailures(hosts []*hostStats, routes map[string]*total) (list []failure.Summary) {
	type key struct {
		route  RouteKey
		reason failure.Reason
	}
	sums := map[key]failure.Summary{}
	for _, host := range hosts {
		for _, s := range host.Failures {
			k := key{RouteOf(s), s.Reason}
			earlierHosts := sums[k]
			s.Ended = (s.Ended || s.Failed == 0) && (earlierHosts.Ended || earlierHosts.Failed == 0) && (s.Ended || earlierHosts.Ended)
			s.Recent += earlierHosts.Recent
			s.Failed += earlierHosts.Failed
			s.Requests += earlierHosts.Requests
			if earlierHosts.Last.After(s.Last) {
				s.Last = earlierHosts.Last
			}
			sums[k] = s
		}
	}
	// A host sends no summary for a route that has not failed there, so the sums of Requests lack that host's requests. routes has the total
	// of all hosts, but only for the routes with the most requests or errors. Use that total where it is known.
	requests := map[RouteKey]uint64{}
	for label, sum := range routes {
		requests[ParseLabel(label)] = uint64(sum.Requests)
	}
	for k, s := range sums {
		s.Requests = max(s.Requests, requests[k.route])
		list = append(list, s)
	}
	failure.Rank(list)
	return list[:min(len(list), listedFailures)]
}
