package routes

import (
	"cmp"
	"math"
	"net/url"
	"strings"

	"headgate/gateway/model"
)

// urlSearch holds the routes that serve a URL or a hostname. Their text need not contain it, as below a wildcard or a prefix.
type urlSearch struct {
	routes map[*model.Route]bool
	// rank is their least sort value. The routes of a URL come first in any order, and those of a hostname first among equals.
	rank float64
}

// searchURL finds nothing if text is neither a URL nor a hostname.
func searchURL(hosts []*model.Host, text string) urlSearch {
	text = strings.TrimSpace(text)
	search := urlSearch{routes: map[*model.Route]bool{}, rank: math.SmallestNonzeroFloat64}
	if strings.Contains(text, "/") {
		search.rank = math.Inf(1)
	}
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	target, err := url.Parse(text)
	if err != nil || !strings.Contains(target.Hostname(), ".") {
		return search
	}
	hostname := target.Hostname()
	for _, wantWildcard := range []bool{false, true} {
		hasIngressHost := false // It responds with 404 itself, whereas the Gateway API goes on to a wildcard.
		for _, h := range hosts {
			isWildcard := strings.HasPrefix(string(h.Name), "*")
			if isWildcard == wantWildcard && h.Name != model.AnyHost && (Route{Host: h.Name, Listener: h.Listener}).MatchesHost(hostname) {
				search.addRoutesOf(h, target.Path)
				hasIngressHost = hasIngressHost || h.Listener == ""
			}
		}
		if len(search.routes) > 0 || hasIngressHost {
			break
		}
	}
	return search
}

// addRoutesOf runs no regex and knows no headers. So it adds each route that may win, up to the first that surely matches.
func (s urlSearch) addRoutesOf(h *model.Host, path string) {
	for _, r := range h.Routes {
		if path != "" && !mayMatch(r.Match.Path, path) {
			continue
		}
		s.routes[r] = true
		if path != "" && r.Match.Path.Type != model.PathRegex && r.Match.When == nil {
			return
		}
	}
}

func mayMatch(match model.PathMatch, path string) bool {
	switch match.Type {
	case model.PathRegex:
		return true
	case model.PathExact:
		return path == cmp.Or(match.Value, "/")
	case model.PathPrefix:
		return strings.HasPrefix(path+"/", strings.TrimRight(match.Value, "/")+"/")
	default:
		return strings.HasPrefix(path, match.Value)
	}
}
