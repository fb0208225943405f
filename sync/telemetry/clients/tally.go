package clients

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"headgate/gateway/model"
	"headgate/sync/telemetry/traffic"
)

const (
	// minShare is well below 5 %, so that the error of sampling does not hide a client with that share.
	minShare = 0.02
	// minStandardErrors is how far an estimate must be from zero. Three samples of equal weight are enough, as is a single request that
	// was certain to be sampled.
	minStandardErrors = 1.5
)

// estimate is a sum over all requests, estimated from the samples after Horvitz and Thompson.
type estimate struct {
	Sum      float64 `json:"sum"`
	Variance float64 `json:"variance"`
}

func (e estimate) shareOf(total estimate) float64 { return e.Sum / cmp.Or(total.Sum, 1) }

func (e estimate) standsOutOf(total estimate) bool {
	return e.shareOf(total) >= minShare && e.Sum >= minStandardErrors*math.Sqrt(e.Variance)
}

type load struct {
	Requests   estimate `json:"requests"`
	PodSeconds estimate `json:"podSeconds"`
}

func (s sample) load() load {
	weight, seconds := float64(s.weight), float64(s.podSeconds)
	variance := max(0, weight*(weight-1))
	return load{Requests: estimate{weight, variance}, PodSeconds: estimate{weight * seconds, variance * seconds * seconds}}
}

func (l *load) add(other load) {
	l.Requests = estimate{l.Requests.Sum + other.Requests.Sum, l.Requests.Variance + other.Requests.Variance}
	l.PodSeconds = estimate{l.PodSeconds.Sum + other.PodSeconds.Sum, l.PodSeconds.Variance + other.PodSeconds.Variance}
}

func (l load) meanShareOf(total load) float64 {
	if total.PodSeconds.Sum == 0 {
		return l.Requests.shareOf(total.Requests)
	}
	return (l.Requests.shareOf(total.Requests) + l.PodSeconds.shareOf(total.PodSeconds)) / 2
}

func (l load) by(measure Measure) estimate {
	if measure == ByTime {
		return l.PodSeconds
	}
	return l.Requests
}

// loads has the load of each name, such as an address.
type loads map[string]load

// add ignores the empty name, which stands for an unknown address or path.
func (ls loads) add(name string, l load) {
	if name != "" {
		sum := ls[name]
		sum.add(l)
		ls[name] = sum
	}
}

func (ls loads) heaviest(limit int, measure Measure) []string {
	names := slices.SortedFunc(maps.Keys(ls), func(a, b string) int {
		return cmp.Or(cmp.Compare(ls[b].by(measure).Sum, ls[a].by(measure).Sum), strings.Compare(a, b))
	})
	return names[:min(len(names), limit)]
}

// The indexes of tally.Lists. They are part of the message between hosts.
const (
	addresses = iota
	networks
	userAgents
	paths
	listCount
)

// tally is a host's answer to a Query.
type tally struct {
	// Seconds is the length of the period that the host has sampled.
	Seconds float64          `json:"seconds"`
	Total   load             `json:"total"`
	Lists   [listCount]loads `json:"lists"`
}

func newTally() tally { return tally{Lists: [listCount]loads{{}, {}, {}, {}}} }

func (t *tally) add(other tally) {
	t.Seconds = max(t.Seconds, other.Seconds)
	t.Total.add(other.Total)
	for i, list := range other.Lists {
		for name, l := range list {
			t.Lists[i].add(name, l)
		}
	}
}

func (st *Store) tally(now time.Time, q Query) (tally, error) {
	st.mu.RLock()
	defer st.mu.RUnlock()
	t := newTally()
	if st.steps == nil || st.pollErr != nil {
		return t, st.pollErr
	}
	firstStep := stepOf(now) - uint32(q.Minutes*stepsPerMinute)
	t.Seconds = max(0, min(now.Sub(time.Unix(int64(firstStep)*stepSeconds, 0)), now.Sub(st.samplingSince)).Seconds())
	pathsByHostname := map[string]loads{}
	for number, routes := range st.steps {
		if number < firstStep {
			continue
		}
		for label, samples := range routes {
			if route := traffic.ParseLabel(label); q.selects(route) {
				if pathsByHostname[route.Host] == nil {
					pathsByHostname[route.Host] = loads{}
				}
				t.addSamples(samples, pathsByHostname[route.Host])
			}
		}
	}
	for hostname, wholePaths := range pathsByHostname {
		for path, l := range wholePaths {
			// A crawler asks for each page once, so only the pages' common beginning stands out.
			if !q.WholePaths || !l.by(q.By).standsOutOf(t.Total.by(q.By)) {
				path = firstSegment(path)
			}
			t.Lists[paths].add(hostname+path, l)
		}
	}
	return t, nil
}

func (t *tally) addSamples(samples []sample, wholePaths loads) {
	for _, s := range samples {
		l := s.load()
		t.Total.add(l)
		t.Lists[addresses].add(s.addressName(), l)
		t.Lists[networks].add(s.networkName(), l)
		t.Lists[userAgents].add(cmp.Or(s.agent.Value(), "(none)"), l)
		wholePaths.add(s.path, l)
	}
}

func (q Query) selects(route traffic.RouteKey) bool {
	if q.Route == "" && q.Service == "" {
		return true
	}
	var service string
	if route.Service != "" {
		namespace, _, _ := strings.Cut(route.Object, "/")
		namespace, name := model.Source{Namespace: namespace, Service: route.Service}.ServiceName()
		service = namespace + "/" + name
	}
	for word := range strings.FieldsSeq(q.Route) {
		if !strings.EqualFold(word, cmp.Or(route.Host, "*")) && word != route.Object && word != service {
			return false
		}
	}
	return q.Service == "" || q.Service == service
}
