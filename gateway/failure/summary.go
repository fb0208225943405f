package failure

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Summary counts the requests of one route that have failed for one reason. It contains no text from clients.
type Summary struct {
	// These five fields name the route, as the labels of the metrics do. They are empty for requests that have matched no host.
	Host    string `json:"host"`
	Kind    string `json:"kind"`
	Object  string `json:"object"` // namespace/name
	Service string `json:"service"`
	Port    string `json:"port"`

	Reason Reason `json:"reason"`
	// Class, Explanation and Advice come from the Description of the reason.
	Class       Class  `json:"class,omitempty"`
	Explanation string `json:"explanation,omitempty"`
	Advice      string `json:"advice,omitempty"`

	// Recent counts the failures of the last five minutes, and Last is the time of the newest one.
	Recent uint64    `json:"recent"`
	Last   time.Time `json:"last"`
	// Failed counts the failures of the last half minute, and Requests counts all requests of the route in that time.
	Failed   uint64 `json:"failed"`
	Requests uint64 `json:"requests"`
}

// Share is the part of the route's current requests that fail for this reason, from 0 to 1.
func (s Summary) Share() float64 { return float64(s.Failed) / float64(max(1, s.Requests, s.Failed)) }

// Backend returns the route's Service as "namespace/name".
func (s Summary) Backend() string {
	if strings.Contains(s.Service, "/") {
		return s.Service
	}
	namespace, _, _ := strings.Cut(s.Object, "/")
	return namespace + "/" + s.Service
}

// Rank adds the descriptions to a list, and sorts it in place. Routine failures come last; otherwise the most frequent come first.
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
	position := map[Class]int{Routine: 1}
	slices.SortFunc(list, func(a, b Summary) int {
		return cmp.Or(
			position[a.Class]-position[b.Class], cmp.Compare(b.Failed, a.Failed), cmp.Compare(b.Recent, a.Recent),
			cmp.Compare(a.Host, b.Host), cmp.Compare(a.Object, b.Object), cmp.Compare(a.Service, b.Service), cmp.Compare(a.Reason, b.Reason))
	})
}

// EndpointError is the last failure of a request at one endpoint.
type EndpointError struct {
	Reason     Reason `json:"reason"`
	SecondsAgo int    `json:"secondsAgo"`
}
