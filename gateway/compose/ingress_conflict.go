package compose

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// pathKey is what may exist once in a host.
type pathKey struct {
	exact bool
	regex bool // value means something else than itself
	value string
}

func (c *candidate) key() pathKey {
	return pathKey{c.path.Exact, c.path.Regex && (c.path.Unreadable != "" || !c.path.Plain()), c.value}
}

// assignPaths lets the oldest object win each path; what a fallback serves comes after every
// path that somebody wrote.
func (h *ingressBuild) assignPaths() []candidate {
	candidates := make([]candidate, 0, len(h.entries[0].served.Host(model.HostKey{Name: h.name}).Paths)) // most hosts have one claim
	owners := map[pathKey]candidate{}
	for _, e := range h.entries {
		paths := e.served.Host(model.HostKey{Name: h.name}).Paths
		for i := range paths {
			c := h.candidate(e, &paths[i])
			key := c.key()
			if owner, taken := owners[key]; taken {
				h.lose(c, owner)
				continue
			}
			owners[key] = c
			candidates = append(candidates, c)
		}
	}
	return h.assignRest(candidates, owners)
}

func (h *ingressBuild) candidate(e *entry, p *claim.Path) candidate {
	c := candidate{entry: e, version: e.served, path: p, value: p.Value}
	if !p.Exact && !p.Regex {
		c.value = withoutSlash(p.Value)
	}
	return c
}

// assignRest gives the rest of the host to the oldest default backend, unless a path "/" has it.
func (h *ingressBuild) assignRest(candidates []candidate, owners map[pathKey]candidate) []candidate {
	root := pathKey{value: "/"}
	for _, e := range h.entries {
		fallback := e.served.Host(model.HostKey{Name: h.name}).Fallback
		if fallback == nil {
			continue
		}
		c := h.candidate(e, fallback)
		owner, taken := owners[root]
		if taken {
			if owner.path.IsFallback() {
				h.lose(c, owner)
			} else if owner.path.Withdrawn {
				h.losses = append(h.losses, loss{c, owner.path})
			}
			continue
		}
		owners[root] = c
		candidates = append(candidates, c)
	}
	return candidates
}

// loss is a path that another one has won.
type loss struct {
	candidate
	winner *claim.Path
}

// lostPaths gives the protected paths that have lost as routes, each with the matches of its winner.
func (h *ingressBuild) lostPaths(served []candidate) *model.Host {
	var routes []*model.Route
	var matches map[*claim.Path][]model.PathMatch
	for i, l := range h.losses {
		checks := h.checks(l.entry, l.path)
		if checks == "" || l.path.Withdrawn {
			continue
		}
		if matches == nil {
			matches = map[*claim.Path][]model.PathMatch{}
			for i := range served {
				matches[served[i].path] = append(matches[served[i].path], h.match(&served[i]))
			}
		}
		won, winner := matches[l.winner], l.winner
		for _, next := range h.losses[i:] {
			if won != nil {
				break
			}
			if next.path == winner { // it has lost, too
				won, winner = matches[next.winner], next.winner
			}
		}
		for _, match := range won {
			routes = append(routes, &model.Route{Match: model.Match{Path: match}, Checks: checks, Source: l.version.source()})
		}
	}
	if routes == nil {
		return nil
	}
	return &model.Host{Routes: routes}
}

func (h *ingressBuild) lose(c, winner candidate) {
	h.losses = append(h.losses, loss{c, winner.path})
	if c.path.Broken != "" {
		return // the version that has the path is not the one that is served
	}
	what := fmt.Sprintf("path %s (%s) of host %q", problem.Quote(c.path.Value), typeName(c.path), h.name)
	if c.path.IsFallback() {
		what = fmt.Sprintf("the default backend of host %q", h.name)
	}
	message := fmt.Sprintf("%s belongs to %s, the oldest that names it; write another path or host, or remove one of the two",
		what, winner.version.Key())
	if c.entry == winner.entry {
		message = fmt.Sprintf("%s is in this %s twice, and %s comes first; remove one of the two", what, c.version.Kind, winner.fields().Whole)
	}
	h.problems = append(h.problems, c.version.Problem(c.fields().Match, problem.PathConflict, message))
}

func typeName(p *claim.Path) string {
	if p.Exact {
		return "Exact"
	}
	return "Prefix"
}
