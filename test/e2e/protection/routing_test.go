package protection_test

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// This file is a reference model of the gateway's routing, which the randomized tests compare with the real gateway.
// Where the manual allows several results, the model returns all of them. The empty choice{} stands for "no rule matches".

// scene holds the gateway's settings and all objects that can affect a request, sorted from oldest to newest.
type scene struct {
	settings
	objects []*object
}

// choice is a rule that may win the routing of a request. The object is nil if no rule matches.
type choice struct {
	*object
	rule
	neighbours []*object // all Ingresses of the same host, or the route's Gateway
	losers     []loser
	outranked  []choice // more specific matches that have lost to its hostname, on a listener that narrows both to one name
	unsure     bool     // the manual does not say whether the request is served
}

// loser is a matching rule that lost a conflict. If it has access control, the gateway may have to reject the request.
type loser struct {
	choice
	wouldHaveMatched bool // it is at least as specific as the winner, so it would certainly have got the request
}

// find returns the objects of a kind that satisfy keep, oldest first. It skips the objects of other controllers.
func (s scene) find(k kind, keep func(*object) bool) []*object {
	return where(s.objects, func(o *object) bool { return o.kind == k && !o.otherClass && keep(o) })
}

func (s scene) ingressesOf(name string) []*object {
	return s.find(ingress, func(o *object) bool { return !o.canary && slices.Contains(o.hosts, name) })
}

// possibleWinners returns the rule that wins a request. If the manual allows several results, it returns all of them. Here and below,
// requestPath is the request's path after normalization.
func (s scene) possibleWinners(req request, requestPath string) []choice {
	// A generated Gateway has one hostname, a wildcard for its domain.
	coversRequest := coversHost(req.host)
	gateways := s.find(gateway, func(o *object) bool { return coversRequest(o.hosts[0]) })
	if req.port == streamPort { // This port serves only TLSRoutes.
		tlsRoutes := s.find(tlsRoute, func(*object) bool { return true })
		if len(gateways) > 0 && len(tlsRoutes) > 0 {
			oldest := tlsRoutes[0]
			return []choice{{object: oldest, rule: oldest.rules[0], neighbours: gateways}}
		}
		return []choice{{}}
	}
	name, isAlias := s.ingressHost(req.host)
	ingressChoices := s.ingressWinners(name, requestPath)
	// A canary Ingress only takes a share of the traffic of a main Ingress. Look for a canary whose host has no main Ingress.
	lacksMainIngress := name != req.host || isAlias
	if lacksMainIngress {
		canaries := s.find(ingress, func(o *object) bool {
			return o.canary && o.hosts[0] != "" && slices.ContainsFunc(o.hosts, coversHost(req.host))
		})
		if len(canaries) > 0 {
			ingressChoices = append(ingressChoices, choice{}) // it is unspecified whether a canary without a main Ingress claims its host
		}
	}
	if len(gateways) == 0 {
		return ingressChoices
	}
	gw := gateways[0]
	choices := s.chooseBetweenAPIs(req, requestPath, gw, ingressChoices)
	if gw.mistake != nil && slices.ContainsFunc(gw.versions(), func(o *object) bool { return o.permissive != gw.permissive }) {
		// An invalid Gateway may still use the allowedRoutes of its last good version.
		earlier := *gw
		earlier.permissive = !gw.permissive
		choices = append(choices, s.chooseBetweenAPIs(req, requestPath, &earlier, ingressChoices)...)
	}
	return choices
}

// chooseBetweenAPIs decides whether the Ingresses of a host or the HTTPRoutes of the Gateway gw get a request. ingressChoices holds the
// possible winners among the Ingresses. Only one of the two APIs can have a hostname, and the API with the older object wins it.
func (s scene) chooseBetweenAPIs(req request, requestPath string, gw *object, ingressChoices []choice) []choice {
	hostname, isAlias := s.ingressHost(req.host)
	ingressChoices = slices.Clone(ingressChoices)
	// routesOf returns the HTTPRoutes that are attached to gw and have one of these hostnames. "" stands for a route without hostnames.
	routesOf := func(names ...string) []*object {
		return s.find(httpRoute, func(o *object) bool {
			mayAttach := gw.permissive || o.namespace == gw.namespace
			return mayAttach && slices.ContainsFunc(names, func(name string) bool { return slices.Contains(o.hosts, name) })
		})
	}
	gatewayWildcard := gw.hosts[0]
	routeChoices := []choice{
		bestHTTPRouteRule(req, requestPath, gw, routesOf(req.host), routesOf(gatewayWildcard), routesOf(widerThanListener), routesOf("")),
	}
	rivalRoutes := routesOf(hostname) // the HTTPRoutes that compete with the Ingresses for the same hostname, oldest first
	hostIngresses := s.ingressesOf(hostname)
	lacksHost := func(o *object) bool { return !slices.Contains(o.hosts, hostname) }
	// If the Ingresses serve the host only through an alias or a wildcard, and an HTTPRoute serves it too, either may win.
	routeContestsAlias := isAlias && len(routesOf(req.host)) > 0
	routeContestsWildcard := !isAlias && hostname != req.host && len(routesOf(req.host, "")) > 0
	switch {
	case hostname == "": // no Ingress names this host, so the Gateway's listener gets it
		// An Ingress with the Gateway's wildcard can still affect the request, so record its matching rules as losers.
		//
		// For example, the request is for x.y.w1.test. An Ingress for *.w1.test does not match it, because an Ingress wildcard covers only one
		// label. But if that Ingress has access control and has lost *.w1.test to the Gateway, its paths may be rejected for every name that
		// the Gateway's wildcard covers.
		for i := range routeChoices {
			for _, lost := range where(s.ingressWinners(gatewayWildcard, requestPath), func(c choice) bool { return c.object != nil }) {
				routeChoices[i].losers = append(routeChoices[i].losers, loser{choice: lost})
			}
		}
		return routeChoices
	case routeContestsAlias || routeContestsWildcard:
		return markUnsure(append(ingressChoices, routeChoices...))
	case len(rivalRoutes) == 0:
		return ingressChoices
	case isAlias && rivalRoutes[0].creationOrder < hostIngresses[0].creationOrder:
		return markUnsure(append(ingressChoices, routeChoices...)) // the Ingress has lost the host to which this alias belongs
	case isAlias: // the Ingress is the older one, and keeps the host and its alias
		return markUnsure(ingressChoices)
	case rivalRoutes[0].creationOrder > hostIngresses[0].creationOrder:
		// The oldest Ingress is older than all routes, so the Ingresses keep the host.
		return addLosers(ingressChoices, []choice{bestHTTPRouteRule(req, requestPath, gw, rivalRoutes)})
	// In all remaining cases, the oldest route is older than the Ingresses, so the routes get the host. In the next two cases, the manual does
	// not promise that they serve the request.
	case rivalRoutes[0].mistake != nil && slices.ContainsFunc(rivalRoutes[0].versions(), lacksHost):
		// The oldest route is broken. Its last good version lacks the host, so the Ingress may have taken it.
		routeChoices = markUnsure(routeChoices)
	case req.port == httpsPort && slices.ContainsFunc(hostIngresses, func(o *object) bool { return o.has(clientCertAuth) }):
		routeChoices = markUnsure(routeChoices) // an Ingress that has lost its host still affects the TLS handshake
	}
	return addLosers(routeChoices, ingressChoices)
}

func addLosers(winners, losers []choice) []choice {
	for i := range winners {
		winners[i] = winners[i].withLosers(losers)
	}
	return winners
}

func markUnsure(choices []choice) []choice {
	for i := range choices {
		choices[i].unsure = true
	}
	return choices
}

func coversHost(host string) func(string) bool {
	return func(name string) bool { return strings.HasSuffix(host, strings.TrimPrefix(name, "*")) }
}

// ingressHost returns the host of the Ingress rules that serve a request's host. It tries the exact name, then the host of the oldest
// Ingress with a matching server-alias, then a wildcard for one label, and finally "".
func (s scene) ingressHost(host string) (name string, isAlias bool) {
	if len(s.ingressesOf(host)) > 0 {
		return host, false
	}
	for _, o := range s.find(ingress, func(o *object) bool { return !o.canary && o.has(serverAlias) && o.hosts[0] != "" }) {
		// The generated server-alias is always the name "c" in the Ingress's domain.
		_, domain, _ := strings.Cut(o.hosts[0], ".")
		if host != "c."+domain {
			continue
		}
		// Only the namespace of a host's oldest Ingress may give that host an alias.
		if oldest := s.ingressesOf(o.hosts[0])[0]; oldest.namespace == o.namespace {
			return o.hosts[0], true
		}
	}
	if _, parent, _ := strings.Cut(host, "."); len(s.ingressesOf("*."+parent)) > 0 {
		return "*." + parent, false
	}
	return "", false
}

func (c choice) withLosers(others []choice) choice {
	for _, losing := range others {
		if c.object == nil || losing.object == nil {
			continue
		}
		// One Ingress can turn the paths of all its neighbours into regular expressions.
		usesRegex := func(candidate choice) bool {
			return candidate.match == regex || slices.ContainsFunc(candidate.neighbours, (*object).enablesRegex)
		}
		order := cmp.Compare(losing.rank(), c.rank()) // positive if the loser is more specific than the winner
		neitherUsesRegex := !usesRegex(c) && !usesRegex(losing)
		if neitherUsesRegex && order < 0 && losing.match != fallback {
			continue // a less specific loser does not affect the winner
		}
		// A winner that also matches on the method or on the header X-Beta is more specific than a loser with the same path.
		equallySpecific := order == 0 && c.method == "" && !c.needsBeta
		atLeastAsSpecific := order > 0 || equallySpecific
		loserWouldWin := neitherUsesRegex && atLeastAsSpecific
		if c.path == "/" && c.match == prefix && losing.path != "/" {
			loserWouldWin = true // Any other path is more specific than the prefix "/".
		}
		// If others has several entries, they are alternative results, so none of them would certainly have matched.
		// slices.Clip keeps append from changing other copies of c.
		c.losers = append(slices.Clip(c.losers), loser{choice: losing, wouldHaveMatched: loserWouldWin && len(others) == 1})
		c.losers = append(c.losers, asUncertain(losing.losers)...)
	}
	return c
}

func asUncertain(losers []loser) (all []loser) {
	for _, losing := range losers {
		all = append(all, loser{choice: losing.choice, wouldHaveMatched: false})
	}
	return all
}

// rank returns a rule's precedence: exact paths beat regular expressions, prefixes and the default backend, in that order. Within one
// type, the longer path wins. The specifications leave regular expressions open, so their position follows the manual.
func (r rule) rank() int {
	const typeWeight = 1000 // more than the length of any path, so the type always counts first
	typeRank := slices.Index([]match{fallback, prefix, regex, exact}, r.match)
	return typeWeight*typeRank + len(r.path)
}

func (r rule) matchesLiterally(requestPath string) bool {
	return ifElse(r.match == exact, requestPath == r.path, hasPathPrefix(requestPath, r.path))
}

func (r rule) matchesRequest(req request, requestPath string) bool {
	pathMatches := r.match == regex && matchesRegex("^(?:"+r.path+")$", requestPath) || r.matchesLiterally(requestPath)
	return pathMatches && (r.method == "" || r.method == req.method) && (!r.needsBeta || req.betaHeader)
}

// The path counts most, then a method match (2 points), then a header match (1 point). The factor 4 outweighs both together.
func (r rule) score() int {
	return r.rank()*4 + ifElse(r.method != "", 2, 0) + ifElse(r.needsBeta, 1, 0)
}

var regexCache sync.Map

// matchesRegex uses Go's regexp, which agrees with PCRE on all generated patterns. (?s) lets "." match a line feed, because backends
// treat it as an ordinary character.
func matchesRegex(pattern, requestPath string) bool {
	re, ok := regexCache.Load(pattern)
	if !ok {
		re, _ = regexCache.LoadOrStore(pattern, regexp.MustCompile("(?s)"+pattern))
	}
	return re.(*regexp.Regexp).MatchString(requestPath)
}

// bestHTTPRouteRule returns the best matching HTTPRoute rule. routesByHostname groups the routes by hostname, with the most specific
// hostname first. The first group that has a matching rule decides. Ties go to the oldest route, and then to its first rule.
func bestHTTPRouteRule(req request, requestPath string, gw *object, routesByHostname ...[]*object) (best choice) {
	var forbidden []choice
	for group, objects := range routesByHostname {
		for _, o := range objects {
			for _, r := range o.rules {
				if !r.matchesRequest(req, requestPath) {
					continue
				}
				c := choice{object: o, rule: r, neighbours: []*object{gw}}
				switch {
				case gw.forbidsPath(o.namespace, r.path):
					forbidden = append(forbidden, c)
				case best.object == nil || r.score() > best.score():
					best = c
				}
			}
		}
		if best.object != nil {
			if isNarrowedByListener := group > 0; isNarrowedByListener {
				best.outranked = outrankedBy(best, req, requestPath, routesByHostname[group+1:])
			}
			break
		}
	}
	return best.withForbiddenRules(forbidden)
}

// enablesRegex reports whether an Ingress makes the gateway treat all paths of its host as regular expressions, as ingress-nginx does.
func (o *object) enablesRegex() bool { return o.hasRegexRule() || o.has(rewriteTarget) }

// ingressWinners returns the possible winners among the Ingresses of one host. An Ingress that enables regular expressions (an "enabler")
// changes how the paths of other Ingresses match. If the enabler is invalid or has lost a conflict, it is unspecified whether it has that
// effect, so both results are included.
func (s scene) ingressWinners(name, requestPath string) []choice {
	hostIngresses := s.ingressesOf(name)
	regexEnablers := where(hostIngresses, (*object).enablesRegex)
	choices := bestIngressRules(hostIngresses, regexEnablers, requestPath)
	if len(regexEnablers) == 0 {
		return choices
	}
	// An enabler certainly has its effect if it is valid, and no older Ingress may win a conflict against it.
	certainEnablers := where(regexEnablers, func(enabler *object) bool {
		mayWinConflict := func(o *object) bool {
			return o.creationOrder < enabler.creationOrder && (o.namespace != enabler.namespace || o.sharesPath(enabler))
		}
		return s.isValid(enabler) && !slices.ContainsFunc(hostIngresses, mayWinConflict)
	})
	if len(certainEnablers) < len(regexEnablers) {
		choices = append(choices, bestIngressRules(hostIngresses, certainEnablers, requestPath)...)
	}
	// An enabler cannot take requests from the older Ingresses of other namespaces. So also add the winner among just those Ingresses, with
	// their paths matched as regular expressions.
	for _, enabler := range regexEnablers {
		older := where(hostIngresses, func(o *object) bool {
			return o.namespace != enabler.namespace && o.creationOrder < enabler.creationOrder
		})
		if len(older) > 0 {
			// Pass the older Ingresses as their own enablers, so that all of their paths count as regular expressions.
			choices = append(choices, where(bestIngressRules(older, older, requestPath), func(c choice) bool { return c.object != nil })...)
		}
	}
	return choices
}

func (o *object) sharesPath(other *object) bool {
	return slices.ContainsFunc(o.rules, func(r rule) bool {
		return slices.ContainsFunc(other.rules, func(theirs rule) bool { return theirs.path == r.path })
	})
}

// bestIngressRules matches a path against the Ingresses of a host. An Ingress's paths count as regular expressions if it shares a namespace
// with one of regexEnablers, or is newer than one of them.
func bestIngressRules(hostIngresses, regexEnablers []*object, requestPath string) []choice {
	usesRegex := func(o *object) bool {
		return o.enablesRegex() ||
			slices.ContainsFunc(regexEnablers, func(enabler *object) bool {
				return enabler.namespace == o.namespace || enabler.creationOrder < o.creationOrder
			})
	}
	// Among regular expressions, the longest wins, and the default backend comes last.
	length := func(r rule) int { return ifElse(r.match == fallback, 0, len(r.path)) }
	var literalMatches, regexMatches []choice
	for _, o := range hostIngresses {
		isRegex := usesRegex(o)
		for _, r := range o.rules {
			c := choice{object: o, rule: r, neighbours: hostIngresses}
			if isRegex && matchesRegex("(?i)^"+r.path, requestPath) {
				regexMatches = append(regexMatches, c)
			} else if !isRegex && r.matchesLiterally(requestPath) {
				literalMatches = append(literalMatches, c)
			}
		}
	}
	choices := append(highestRanked(literalMatches, rule.rank), highestRanked(regexMatches, length)...)
	// The rest of this function adds three special cases.
	//
	// First: as a regular expression, an Exact "/" matches every path, such as /x. Call such a rule a "widened root". If the host has a
	// default backend, the gateway may send /x there instead. So also add the result without the widened root.
	withoutWidenedRoot := where(regexMatches, func(c choice) bool {
		isWidenedRoot := c.match == exact && c.path == "/" && requestPath != "/"
		if !isWidenedRoot {
			return true
		}
		// Do not remove it if its own Ingress has access control and enables regular expressions. It must then get every path.
		return c.hasChecks() && c.enablesRegex()
	})
	hasWidenedRoot := len(withoutWidenedRoot) < len(regexMatches)
	if hasWidenedRoot && slices.ContainsFunc(withoutWidenedRoot, func(c choice) bool { return c.match == fallback }) {
		choices = append(choices, highestRanked(withoutWidenedRoot, length)...)
	}
	// Second: if the default backend has access control but is invalid, it is unspecified whether a widened root serves paths such as /x.
	isInvalidProtectedFallback := func(c choice) bool { return c.match == fallback && c.mistake != nil && c.hasChecks() }
	if requestPath != "/" && slices.ContainsFunc(regexMatches, isInvalidProtectedFallback) {
		for i, c := range choices {
			if c.match == exact && c.path == "/" {
				choices[i].unsure = true
			}
		}
	}
	// Third: the best regular expression may lose a conflict to a literal path with the same text. So "no rule matches" is possible too.
	for _, c := range highestRanked(regexMatches, length) {
		hasSameLiteralPath := func(o *object) bool {
			return !usesRegex(o) && slices.ContainsFunc(o.rules, func(r rule) bool { return r.path == c.path })
		}
		if slices.ContainsFunc(hostIngresses, hasSameLiteralPath) {
			return append(choices, choice{})
		}
	}
	if len(choices) == 0 {
		return []choice{{}}
	}
	return choices
}

// highestRanked returns the rules with the highest rank. matching must be ordered from oldest to newest.
//
// Among rules with the same path and type, the oldest wins, and the others are recorded as its losers. A default backend, whose path is
// "/", also loses to any other rule for "/".
func highestRanked(matching []choice, rank func(rule) int) (winners []choice) {
	slices.SortStableFunc(matching, func(a, b choice) int { return cmp.Compare(rank(b.rule), rank(a.rule)) })
	for _, c := range matching {
		beatsThisRule := func(winner choice) bool {
			return winner.path == c.path && (winner.match == c.match || c.match == fallback)
		}
		i := slices.IndexFunc(winners, beatsThisRule)
		switch {
		case i >= 0:
			winners[i].losers = append(winners[i].losers, loser{choice: c, wouldHaveMatched: winners[i].match == c.match})
		case rank(c.rule) == rank(matching[0].rule):
			winners = append(winners, c)
		}
	}
	return winners
}
