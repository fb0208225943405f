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

// candidate is an Ingress path that competes with the other paths of its host. If two are equal, the older Ingress wins.
type candidate struct {
	routing.ClaimedPath
	isAppRoot bool
	// The last three are used only if the host has regexes.
	matching    matching
	pattern     string
	sortKey     string // normally the path as written; patterns with longer keys are tried first
	isDuplicate bool   // this is a second copy of a path that must be matched in two ways
}

// Two paths of a host conflict if their keys are equal.
type conflictKey struct {
	exact bool
	regex bool // value is a pattern, not literal text
	value string
}

func (c *candidate) conflictKey() conflictKey {
	key := conflictKey{exact: c.Path.Exact, value: c.Value}
	if c.Path.Regex {
		// A valid regex without special characters, such as /shop, counts as literal text, so that it conflicts with the Prefix /shop.
		isValid := c.Path.InvalidReason == ""
		isLiteral := isValid && c.Path.HasOnlyPlainCharacters()
		key.regex = !isLiteral
	}
	return key
}

func (ib *ingressBuild) assignPaths() []candidate {
	expectedCount := len(ib.entries[0].Served.Host(ib.key).Paths) // Most hosts have only one Ingress.
	candidates := make([]candidate, 0, expectedCount)
	winners := map[conflictKey]candidate{}
	for _, e := range ib.entries {
		paths := e.Served.Host(ib.key).Paths
		for i := range paths {
			c := ib.newCandidate(e, &paths[i])
			key := c.conflictKey()
			if winner, taken := winners[key]; taken {
				ib.recordLoss(c, winner)
				continue
			}
			winners[key] = c
			candidates = append(candidates, c)
		}
	}
	return ib.assignDefaultBackend(candidates, winners)
}

// A Prefix loses its trailing slash, because /a/ and /a match the same requests.
func (ib *ingressBuild) newCandidate(e *core.Entry, p *claim.Path) candidate {
	c := candidate{ClaimedPath: routing.ClaimedPath{Entry: e, Version: e.Served, Path: p, Value: p.Value}}
	if !p.Exact && !p.Regex {
		c.Value = urlmatch.TrimTrailingSlashes(p.Value)
	}
	return c
}

func (ib *ingressBuild) assignDefaultBackend(candidates []candidate, winners map[conflictKey]candidate) []candidate {
	root := conflictKey{value: "/"}
	for _, e := range ib.entries {
		defaultBackend := e.Served.Host(ib.key).Fallback
		if defaultBackend == nil {
			continue
		}
		c := ib.newCandidate(e, defaultBackend)
		winner, taken := winners[root]
		if !taken {
			winners[root] = c
			candidates = append(candidates, c)
			continue
		}
		if winner.Path.IsFallback() {
			ib.recordLoss(c, winner)
			continue
		}
		// Losing to an explicit "/" is normal, and is not reported.
		//
		// The exception is a Withdrawn "/". Suppose that a user deletes the public path "/", so that a default backend with a login gets its
		// requests, but the same edit contains a mistake. The last good version of the Ingress is then still served, with "/" marked as
		// Withdrawn. Record the loss, so that a later stage can keep these requests from bypassing the login.
		if winner.Path.Withdrawn {
			ib.losses = append(ib.losses, loss{candidate: c, winner: winner.Path})
		}
	}
	return candidates
}

type loss struct {
	candidate
	winner *claim.Path
}

// The routes of protected losers have the winner's match and the loser's access control. They are never served, only compared with the
// winner's route.
func (ib *ingressBuild) routesOfProtectedLosers(served []candidate) []*model.Route {
	var routes []*model.Route
	var matchesByPath map[*claim.Path][]model.PathMatch
	for i, lost := range ib.losses {
		checks := ib.ChecksOfPath(lost.Entry, lost.Path)
		if checks == "" || lost.Path.Withdrawn {
			continue
		}
		// A path can have several, for example a literal match and a regex.
		if matchesByPath == nil {
			matchesByPath = map[*claim.Path][]model.PathMatch{}
			for j := range served {
				matchesByPath[served[j].Path] = append(matchesByPath[served[j].Path], ib.pathMatch(&served[j]))
			}
		}
		laterLosses := ib.losses[i:] // The losses are in the order in which they were recorded.
		for _, match := range matchesOfFinalWinner(lost.winner, laterLosses, matchesByPath) {
			routes = append(routes, &model.Route{
				Match: model.Match{Path: match}, Checks: checks, SkipsLogin: lost.Path.SkipsLogin(), Source: lost.Version.Source(),
			})
		}
	}
	return routes
}

// matchesOfFinalWinner returns the matches of the path that is served in the end. A winner can lose a later conflict itself:
// if A loses to B, and B then loses to C, the requests for A go to C.
func matchesOfFinalWinner(winner *claim.Path, laterLosses []loss, matchesByPath map[*claim.Path][]model.PathMatch) []model.PathMatch {
	for _, later := range laterLosses {
		if isServed := matchesByPath[winner] != nil; isServed {
			break
		}
		if later.Path == winner {
			winner = later.winner
		}
	}
	return matchesByPath[winner]
}

// ingressesWithEarlierRegexes returns the Ingresses that still have a regex from before their latest, invalid edit. Such a regex survives
// in one of two ways:
//   - The last good version of the Ingress is still served. The regex is then marked as Withdrawn.
//   - The new version is served, and the regex was copied into it as a path that rejects all requests.
func ingressesWithEarlierRegexes(candidates []candidate) map[*core.Entry]bool {
	ingresses := map[*core.Entry]bool{}
	for i := range candidates {
		p := candidates[i].Path
		keptToBlockRequests := p.UnservableReason == versions.ReasonPathOfEarlierVersion
		if p.Regex && (p.Withdrawn || keptToBlockRequests) {
			ingresses[candidates[i].Entry] = true
		}
	}
	return ingresses
}

// routesOfProtectedInvalidRegexes returns a route for each protected path whose regex is invalid. These routes are not served. A later
// stage uses them to block the requests that the regex may have been meant to protect.
func (ib *ingressBuild) routesOfProtectedInvalidRegexes(candidates []candidate) (routes []*model.Route) {
	hasEarlierRegex := ingressesWithEarlierRegexes(candidates)
	for i := range candidates {
		c := &candidates[i]
		if !c.Path.Regex {
			continue
		}
		rejectedWhenParsed := c.Path.InvalidReason != ""
		rejectedByProxy := ib.RegexVerdicts[c.Path.Value] != ""
		if !rejectedWhenParsed && !rejectedByProxy {
			continue
		}
		// Suppose that a user changes the protected regex "/(admin)" to the invalid "/(admin|metrics". The invalid regex reveals only that its
		// paths start with "/", and blocking all of those would block the whole site. But "/(admin)" is still in effect, and is a better guess at
		// what needs protection. So skip the invalid regex.
		couldMatchAnyPath := urlmatch.LiteralPrefix(c.Path.Value) == "/"
		if couldMatchAnyPath && hasEarlierRegex[c.Entry] {
			continue
		}
		checks := ib.ChecksOfPath(c.Entry, c.Path)
		hasOwnChecks := checks != "" && checks != ib.commonChecks() // the common checks are global, so every other route has them too
		if hasOwnChecks {
			match := model.Match{Path: model.PathMatch{Type: model.PathRegex, Value: c.Path.Value}, Vague: true}
			routes = append(routes, &model.Route{Match: match, Checks: checks, Source: c.Version.Source()})
		}
	}
	return routes
}

func (ib *ingressBuild) recordLoss(loser, winner candidate) {
	ib.losses = append(ib.losses, loss{candidate: loser, winner: winner.Path})
	if loser.Path.UnservableReason != "" {
		return // The path was copied from a version that is not served, only to reject its requests. There is nothing to report.
	}
	subject := fmt.Sprintf("path %s (%s) of host %q", problem.Quote(loser.Path.Value), typeName(loser.Path), ib.Name)
	if loser.Path.IsFallback() {
		subject = fmt.Sprintf("the default backend of host %q", ib.Name)
	}
	message := fmt.Sprintf("%s belongs to %s", subject,
		winner.Entry.DescribeAsOwner(", the oldest that names it; write another path or host, or remove one of the two"))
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
