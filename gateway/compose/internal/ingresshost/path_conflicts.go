package ingresshost

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// An ingressBuild merges all Ingresses of one hostname into a virtual host. This file decides which Ingress gets a path that several of
// them define. For example, if two Ingresses have shop.test/admin, the older one wins. The loser is remembered, because it may require a
// login that the winner lacks.
//
//   - ib.entries are the host's Ingresses, oldest first.
//   - An entry's Served version is the one in use. While the newest version is invalid, that may be the last good version.
//   - A path is Withdrawn if only the last good version has it.
//   - The "checks" of a path are a string that identifies its access control. The string is empty for a public path.

// candidate is an Ingress path that competes with the other paths of its host. If two are equal, the older Ingress wins.
type candidate struct {
	routing.ClaimedPath // the Path, the Entry and Version of its Ingress, and the normalized text of the path (Value)
	// isAppRoot is set for the redirect that the app-root annotation generates.
	isAppRoot bool
	// orderPaths sets the fields below. pattern, sortKey and duplicate are used only if the host has regexes.
	matching  matching // how the path is compared with the path of a request
	pattern   string   // the regular expression that is run
	sortKey   string   // determines the matching order
	duplicate bool     // the host also matches the same path in another way
}

// pathKey identifies a path. Two paths of a host conflict if their keys are equal.
type pathKey struct {
	exact bool
	regex bool // value is a pattern, not literal text
	value string
}

func (c *candidate) key() pathKey {
	key := pathKey{exact: c.Path.Exact, value: c.Value}
	if c.Path.Regex {
		// A valid regex without special characters, such as /shop, counts as literal text, so that it conflicts with the Prefix /shop.
		isValid := c.Path.Unreadable == ""
		isLiteral := isValid && c.Path.HasOnlyPlainCharacters()
		key.regex = !isLiteral
	}
	return key
}

// assignPaths gives each path to the oldest Ingress that has it. A default backend loses to any explicit path.
func (ib *ingressBuild) assignPaths() []candidate {
	candidates := make([]candidate, 0, len(ib.entries[0].Served.Host(ib.key).Paths)) // Most hosts have one Ingress.
	owners := map[pathKey]candidate{}
	for _, e := range ib.entries {
		paths := e.Served.Host(ib.key).Paths
		for i := range paths {
			c := ib.newCandidate(e, &paths[i])
			key := c.key()
			if owner, taken := owners[key]; taken {
				ib.recordLoss(c, owner)
				continue
			}
			owners[key] = c
			candidates = append(candidates, c)
		}
	}
	return ib.assignDefaultBackend(candidates, owners)
}

// newCandidate wraps a path of an Ingress. A Prefix loses its trailing slash, because /a/ and /a match the same requests.
func (ib *ingressBuild) newCandidate(e *core.Entry, p *claim.Path) candidate {
	c := candidate{ClaimedPath: routing.ClaimedPath{Entry: e, Version: e.Served, Path: p, Value: p.Value}}
	if !p.Exact && !p.Regex {
		c.Value = urlmatch.TrimTrailingSlashes(p.Value)
	}
	return c
}

// assignDefaultBackend gives the unmatched requests to the oldest default backend, unless the host has a path "/".
func (ib *ingressBuild) assignDefaultBackend(candidates []candidate, owners map[pathKey]candidate) []candidate {
	root := pathKey{value: "/"}
	for _, e := range ib.entries {
		fallback := e.Served.Host(ib.key).Fallback
		if fallback == nil {
			continue
		}
		c := ib.newCandidate(e, fallback)
		owner, taken := owners[root]
		if taken {
			if owner.Path.IsFallback() {
				ib.recordLoss(c, owner)
			} else if owner.Path.Withdrawn {
				// The path "/" exists only in the last good version of an invalid Ingress. Report no conflict, but record the loss, so that the
				// access checks of the default backend are not bypassed.
				ib.losses = append(ib.losses, loss{candidate: c, winner: owner.Path})
			}
			continue
		}
		owners[root] = c
		candidates = append(candidates, c)
	}
	return candidates
}

// loss records a path that has lost a conflict, and the path that won.
type loss struct {
	candidate
	winner *claim.Path
}

// lostPaths returns a route for each protected path that has lost a conflict, with the winner's match and the loser's access checks.
// These routes are not served. A later stage uses them to detect a winner that lacks those checks.
func (ib *ingressBuild) lostPaths(served []candidate) []*model.Route {
	var routes []*model.Route
	var matchesByPath map[*claim.Path][]model.PathMatch
	for i, lost := range ib.losses {
		checks := ib.ChecksOfPath(lost.Entry, lost.Path)
		if checks == "" || lost.Path.Withdrawn { // The loser is public, or its newest version has removed the path.
			continue
		}
		// Index the matches of the served paths on first use. A path can have several.
		if matchesByPath == nil {
			matchesByPath = map[*claim.Path][]model.PathMatch{}
			for j := range served {
				matchesByPath[served[j].Path] = append(matchesByPath[served[j].Path], ib.pathMatch(&served[j]))
			}
		}
		// The winner has no matches if it has lost a later conflict itself. Then follow the chain of losses to a path that is served.
		winnerMatches := matchesByPath[lost.winner]
		winner := lost.winner
		for _, next := range ib.losses[i:] {
			if winnerMatches != nil {
				break
			}
			if next.Path == winner {
				winnerMatches = matchesByPath[next.winner]
				winner = next.winner
			}
		}
		for _, match := range winnerMatches {
			routes = append(routes, &model.Route{
				Match: model.Match{Path: match}, Checks: checks, SkipsLogin: lost.Path.SkipsLogin(), Source: lost.Version.Source(),
			})
		}
	}
	return routes
}

// invalidRegexes returns a route for each path that has its own access checks and a regex that the proxy has rejected. A later stage
// blocks the requests that the regex may have been meant to protect.
//
// A regex such as "/(admin|metrics" could be meant for any request. If an earlier version of the Ingress had regexes, those are a
// better guess and still apply. The invalid regex is then left out, so that a typo does not block the whole site.
func (ib *ingressBuild) invalidRegexes(candidates []candidate) (routes []*model.Route) {
	hasEarlierRegex := map[*core.Entry]bool{}
	for i := range candidates {
		p := candidates[i].Path
		// A path of an earlier version either belongs to the last good version, or was carried over only to block its requests.
		fromEarlierVersion := p.Withdrawn || p.UnservableReason == versions.EarlierPath
		if p.Regex && fromEarlierVersion {
			hasEarlierRegex[candidates[i].Entry] = true
		}
	}
	for i := range candidates {
		c := &candidates[i]
		if !c.Path.Regex {
			continue
		}
		rejectedByTranslator := c.Path.Unreadable != ""
		rejectedByProxy := ib.RegexVerdicts[c.Path.Value] != ""
		if !rejectedByTranslator && !rejectedByProxy {
			continue
		}
		if hasEarlierRegex[c.Entry] && urlmatch.LiteralPrefix(c.Path.Value) == "/" {
			continue
		}
		checks := ib.ChecksOfPath(c.Entry, c.Path)
		hasOwnChecks := checks != "" && checks != ib.commonChecks() // the common checks are global, so every other route has them too
		if hasOwnChecks {
			// Vague flags the match as a placeholder, because its regex cannot be run.
			match := model.Match{Path: model.PathMatch{Type: model.PathRegex, Value: c.Path.Value}, Vague: true}
			routes = append(routes, &model.Route{Match: match, Checks: checks, Source: c.Version.Source()})
		}
	}
	return routes
}

// recordLoss records that a path has lost to another, and reports the conflict on the loser.
func (ib *ingressBuild) recordLoss(loser, winner candidate) {
	ib.losses = append(ib.losses, loss{candidate: loser, winner: winner.Path})
	if loser.Path.UnservableReason != "" {
		return // The path comes from a version that is not served, so there is nothing to report.
	}
	subject := fmt.Sprintf("path %s (%s) of host %q", problem.Quote(loser.Path.Value), typeName(loser.Path), ib.Name)
	if loser.Path.IsFallback() {
		subject = fmt.Sprintf("the default backend of host %q", ib.Name)
	}
	message := fmt.Sprintf("%s belongs to %s, the oldest that names it; write another path or host, or remove one of the two",
		subject, winner.Version.Key())
	// Fields locates a path in its manifest: Whole names the entire entry, and Match names its field "path".
	if loser.Entry == winner.Entry {
		message = fmt.Sprintf("%s is in this %s twice, and %s comes first; remove one of the two",
			subject, loser.Version.Kind, winner.Fields().Whole)
	}
	ib.Problems = append(ib.Problems, loser.Version.Problem(loser.Fields().Match, problem.PathConflict, message))
}

func typeName(p *claim.Path) string {
	if p.Exact {
		return "Exact"
	}
	return "Prefix"
}
