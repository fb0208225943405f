package routes

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/redact"
	"headgate/sync/telemetry/traffic"
)

// Query selects and orders routes.
type Query struct {
	// Words are space-separated, case-insensitive search terms. Each must occur in the route's host and path, or in the name of its
	// object, a backend, a filter or a policy. A URL or a hostname also finds the routes that serve it, which then come first.
	Words string
	// Hostname selects the routes that can serve this name: its own, those of a wildcard that covers it, and those for any host.
	Hostname string
	// Troubled selects only the routes that have problems or whose requests fail.
	Troubled bool
	// Sort is "rate", "errors" or "p99", and puts the highest value first. By default, hosts are sorted by name, and their paths are in
	// matching order.
	Sort string
}

// Hit is one search result.
type Hit struct {
	host  *model.Host
	route *model.Route
	// variants holds all routes of the same rule, starting with route. A rule that splits its traffic has one route per backend.
	variants  []*model.Route
	position  int
	shadow    *model.Route // the earlier route that takes all requests of this one, or nil
	sortValue float64
}

func hitAt(h *model.Host, at int) Hit {
	return Hit{host: h, route: h.Routes[at], variants: model.Variants(h.Routes[at:]), position: at}
}

// Search returns the matches of q from the index start up to end, and the total number of matches. It fails only if q is invalid.
func (t Table) Search(q Query, start, end int) (hits []Hit, total int, err error) {
	sortValueByName := map[string]func(traffic.Figures) float64{
		"":       nil,
		"rate":   func(f traffic.Figures) float64 { return f.Rate },
		"errors": func(f traffic.Figures) float64 { return f.ErrorShare },
		"p99":    func(f traffic.Figures) float64 { return f.P99Ms },
	}
	sortValueOf, known := sortValueByName[q.Sort]
	if !known {
		return nil, 0, fmt.Errorf("sort: %q is not known; write rate, errors or p99", q.Sort)
	}
	if q.Troubled {
		t = t.withEndpointCounts()
	}
	hits, total = t.collect(q, sortValueOf, start, end)
	markShadows(hits)
	return hits, total, nil
}

func (t Table) collect(q Query, sortValueOf func(traffic.Figures) float64, start, end int) (hits []Hit, total int) {
	byText, byURL := newMatcher(q.Words), searchURL(t.Model.Hosts, q.Words)
	// Only the matches with a positive sort value, such as a request rate above 0, need sorting.
	var ranked, unranked []Hit
	// Without sorting, the matches of earlier pages need only be counted.
	skipped := 0
	if sortValueOf == nil && len(byURL.routes) == 0 {
		skipped = start
	}
	for _, h := range t.Model.Hosts {
		if q.Hostname != "" && !(Route{Host: h.Name, Listener: h.Listener}).MatchesHost(q.Hostname) {
			continue
		}
		matchesQuery := func(r *model.Route) bool {
			if !byURL.routes[r] && !byText.matches(h, r) {
				return false
			}
			if !q.Troubled {
				return true
			}
			return t.unavailableReason(r) != "" || t.faultOf(h, r) != "" || len(t.problemsOfRoute(h, r)) > 0
		}
		for i, r := range h.Routes {
			hit := hitAt(h, i)
			// A rule with several variants is listed once, at its first variant.
			if r.Variant.ContinuesRule() || !slices.ContainsFunc(hit.variants, matchesQuery) {
				continue
			}
			total++
			if sortValueOf != nil {
				hit.sortValue = sortValueOf(t.trafficOf(hit))
			}
			if byURL.routes[r] {
				hit.sortValue = max(hit.sortValue, byURL.rank)
			}
			if hit.sortValue > 0 {
				ranked = append(ranked, hit)
			} else if total > skipped && len(unranked) < end-skipped {
				unranked = append(unranked, hit)
			}
		}
	}
	slices.SortStableFunc(ranked, func(a, b Hit) int { return cmp.Compare(b.sortValue, a.sortValue) })
	hits = append(ranked, unranked...)
	hits = hits[:min(len(hits), max(0, end-skipped))]
	return hits[min(len(hits), start-skipped):], total
}

// matcher reuses its buffers, so that a search does not allocate for each route.
type matcher struct {
	words    [][]byte
	text     []byte
	filters  []string
	features map[string]string // lower-case feature names, by filter

	kind, lowerKind string // of the previous Gateway API route
}

func newMatcher(words string) *matcher {
	m := &matcher{features: map[string]string{}}
	terms := strings.Fields(strings.ToLower(words))
	slices.Sort(terms)
	for _, word := range slices.Compact(terms) {
		// Strip the scheme, so that users can paste a URL.
		m.words = append(m.words, []byte(strings.TrimPrefix(strings.TrimPrefix(word, "https://"), "http://")))
	}
	return m
}

func (m *matcher) matches(h *model.Host, r *model.Route) bool {
	if len(m.words) == 0 {
		return true
	}
	m.text = m.text[:0]
	m.filters = appendFilterNames(m.filters[:0], h, r)
	// A Gateway API route can also be found by its listener, its kind and its match conditions. Secret values are not searchable.
	if h.Listener != "" {
		if r.Source.Kind != m.kind {
			m.kind, m.lowerKind = r.Source.Kind, strings.ToLower(r.Source.Kind)
		}
		hideSecrets := redact.Hider(redact.Blank)
		conditions := hideSecrets.Conditions(r.Match.When).String()
		m.appendText(string(h.Listener), " ", m.lowerKind, " ", strings.ToLower(conditions))
	}
	if h.Class != "" {
		m.appendText(strings.ToLower(string(h.Class)))
	}
	// The search terms are in lower case. The names below already are too, so only the path must be converted.
	m.appendText(string(h.Name), strings.ToLower(r.Match.Path.Value))
	m.appendText(r.Source.Namespace, "/", r.Source.Name)
	if len(r.Backends) == 0 { // The route has no upstream, but can still be found by the Service that it names.
		m.appendText(r.Source.Namespace, "/", r.Source.Service)
	}
	for _, b := range r.Backends {
		m.appendText(string(b.Upstream))
	}
	for _, c := range canaries(r) {
		m.appendText(string(c.Upstream), " ", c.Source().Namespace, "/", c.Source().Name)
	}
	for _, name := range m.filters {
		m.appendText(name, " ", m.featureText(name))
	}
	for _, name := range r.Policies {
		m.appendText(name)
	}
	for _, word := range m.words {
		if !bytes.Contains(m.text, word) {
			return false
		}
	}
	return true
}

func (m *matcher) featureText(filter string) string {
	if m.features[filter] == "" {
		m.features[filter] = strings.ToLower(featureName(filter))
	}
	return m.features[filter]
}

func (m *matcher) appendText(parts ...string) {
	for _, part := range parts {
		m.text = append(m.text, part...)
	}
	m.text = append(m.text, ' ')
}
