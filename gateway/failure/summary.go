package failure

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Summary counts the requests of one route that have failed for one reason. It contains no client-supplied text, such as URLs.
type Summary struct {
	// These five fields identify the route, and have the same values as the metric labels. They are empty if no host matched the request.
	Host    string `json:"host"`
	Kind    string `json:"kind"`
	Object  string `json:"object"` // namespace/name
	Service string `json:"service"`
	Port    string `json:"port"`

	Reason      Reason `json:"reason"`
	Class       Class  `json:"class,omitempty"`
	Explanation string `json:"explanation,omitempty"`
	Advice      string `json:"advice,omitempty"`

	// Recent counts the failures of the last five minutes, and Last is the time of the newest one.
	Recent uint64    `json:"recent"`
	Last   time.Time `json:"last"`
	// Failed counts the failures of the last half minute, and Requests counts all requests of the route in that time.
	Failed   uint64 `json:"failed"`
	Requests uint64 `json:"requests"`
	// Ended is set if the failures were an outage of the route, and all its requests since then have succeeded.
	Ended bool `json:"ended,omitempty"`
}

// Share returns the fraction of the route's requests in the last half minute that failed for this reason, from 0 to 1.
func (s Summary) Share() float64 { return float64(s.Failed) / float64(max(1, s.Requests, s.Failed)) }

func (s Summary) Backend() string {
	if strings.Contains(s.Service, "/") { // a Service in another namespace
		return s.Service
	}
	namespace, _, _ := strings.Cut(s.Object, "/")
	return namespace + "/" + s.Service
}

// Rank fills in Class, Explanation and Advice of each summary, and sorts the list in place.
// Routine failures, such as 404, come last. Apart from that, the most frequent failures come first.
func Rank(list []Summary) {
	descriptions := map[Reason]Description{}
	for i := range list {
		s := &list[i]
		if _, known := descriptions[s.Reason]; !known {
			descriptions[s.Reason] = Describe(s.Reason)
		}
		s.Class = descriptions[s.Reason].Class
		s.Explanation = descriptions[s.Reason].Explanation
		s.Advice = descriptions[s.Reason].Advice
	}
	classOrder := func(s Summary) int {
		if s.Class == Routine {
			return 1
		}
		return 0
	}
	slices.SortFunc(list, func(a, b Summary) int {
		return cmp.Or(
			cmp.Compare(classOrder(a), classOrder(b)),
			cmp.Compare(b.Failed, a.Failed), cmp.Compare(b.Recent, a.Recent),
			cmp.Compare(a.Host, b.Host), cmp.Compare(a.Object, b.Object), cmp.Compare(a.Service, b.Service), cmp.Compare(a.Reason, b.Reason))
	})
}

// EndpointError describes the most recent failed request to one backend endpoint.
type EndpointError struct {
	Reason     Reason `json:"reason"`
	SecondsAgo int    `json:"secondsAgo"`
}
