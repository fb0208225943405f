package protection_test

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// scene is the objects that may decide about the requests of one world, each in one version, the oldest first.
type scene struct {
	settings
	objects []*object
}

// choice is a rule that may win a request. Its object is nil if no rule matches.
type choice struct {
	*object
	rule
	neighbours []*object // the Ingresses of the host, or the Gateway
	losers     []loser
	unsure     bool // the manual does not say whether the request is served
}

// loser is a rule that would get the request, had it not lost a conflict.
type loser struct {
	choice
	surely bool // it is at least as specific as the winner
}

func (s scene) find(k kind, keep func(*object) bool) []*object {
	return where(s.objects, func(o *object) bool { return o.kind == k && !o.otherClass && keep(o) })
}

func (s scene) ingressesOf(name string) []*object {
	return s.find(ingress, func(o *object) bool { return !o.canary && slices.Contains(o.hosts, name) })
}

// route gives the winner by the usual precedence. Where the manual leaves a choice, it gives each possible one.
func (s scene) route(q request, path string) []choice {
	gateways := s.find(gateway, func(o *object) bool { return covers(q.host)(o.hosts[0]) })
	if q.port == streamPort {
		for _, stream := range s.find(tlsRoute, func(*object) bool { return len(gateways) > 0 }) {
			return []choice{{object: stream, rule: stream.rules[0], neighbours: gateways}}
		}
		return []choice{{}}
	}
	name, isAlias := s.ingressHost(q.host)
	byIngress := s.routeIngresses(name, path)
	if (name != q.host || isAlias) && len(s.find(ingress, func(o *object) bool {
		return o.canary && o.hosts[0] != "" && slices.ContainsFunc(o.hosts, covers(q.host))
	})) > 0 {
		byIngress = append(byIngress, choice{}) // a canary without a main Ingress may or may not make a host
	}
	if len(gateways) == 0 {
		return byIngress
	}
	edge := gateways[0]
	choices := s.routeBoth(q, path, edge, byIngress)
	if edge.mistake != nil && slices.ContainsFunc(edge.versions(), func(o *object) bool { return o.wide != edge.wide }) {
		// A broken Gateway may admit the routes that its last good version admits.
		earlier := *edge
		earlier.wide = !edge.wide
		choices = append(choices, s.routeBoth(q, path, &earlier, byIngress)...)
	}
	return choices
}

// routeBoth decides between the Ingresses of a host and the HTTPRoutes of a Gateway.
func (s scene) routeBoth(q request, path string, edge *object, byIngress []choice) []choice {
	name, isAlias := s.ingressHost(q.host)
	byIngress = slices.Clone(byIngress)
	routesOf := func(names ...string) []*object {
		return s.find(httpRoute, func(o *object) bool {
			return (edge.wide || o.namespace == edge.namespace) && slices.ContainsFunc(names, func(name string) bool { return slices.Contains(o.hosts, name) })
		})
	}
	// A route without a host name comes after the wildcard, or has the wildcard of its listener.
	byRoute := []choice{routeRules(q, path, edge, routesOf(q.host), routesOf(edge.hosts[0], ""))}
	if len(routesOf("")) > 0 {
		byRoute = append(byRoute, routeRules(q, path, edge, routesOf(q.host), routesOf(edge.hosts[0]), routesOf("")))
	}
	rivals := routesOf(name)
	lacksHost := func(o *object) bool { return !slices.Contains(o.hosts, name) }
	switch {
	case name == "": // the listener has the name
		// A protected Ingress that has lost its wildcard closes the names with several labels, too (docs/design/0025-protection.md).
		for i := range byRoute {
			for _, lost := range where(s.routeIngresses(edge.hosts[0], path), func(c choice) bool { return c.object != nil }) {
				byRoute[i].losers = append(byRoute[i].losers, loser{choice: lost})
			}
		}
		return byRoute
	case isAlias && len(routesOf(q.host)) > 0, !isAlias && name != q.host && len(routesOf(q.host, "")) > 0:
		return unsure(append(byIngress, byRoute...))
	case len(rivals) == 0:
		return byIngress
	case isAlias && rivals[0].age < s.ingressesOf(name)[0].age:
		return unsure(append(byIngress, byRoute...)) // the alias of a host that is lost
	case isAlias:
		return unsure(byIngress)
	case rivals[0].age > s.ingressesOf(name)[0].age:
		return against(byIngress, []choice{routeRules(q, path, edge, rivals)})
	case rivals[0].mistake != nil && slices.ContainsFunc(rivals[0].versions(), lacksHost):
		// The oldest route is broken. Its last good version lacks the host, so the Ingress may have taken it.
		byRoute = unsure(byRoute)
	case q.port == httpsPort && slices.ContainsFunc(s.ingressesOf(name), func(o *object) bool { return o.has(hostCertificate) }):
		byRoute = unsure(byRoute) // an Ingress that has lost its host still shapes the handshake
	}
	return against(byRoute, byIngress)
}

func against(winners, losers []choice) []choice {
	for i := range winners {
		winners[i] = winners[i].against(losers)
	}
	return winners
}

func unsure(choices []choice) []choice {
	for i := range choices {
		choices[i].unsure = true
	}
	return choices
}

// covers reports whether a host name of an object may be meant for the host.
func covers(host string) func(string) bool {
	return func(name string) bool { return strings.HasSuffix(host, strings.TrimPrefix(name, "*")) }
}

// ingressHost finds the host of Ingress rules that serves a name: the name itself, the oldest alias, a wildcard for one label, or "".
func (s scene) ingressHost(host string) (name string, isAlias bool) {
	if len(s.ingressesOf(host)) > 0 {
		return host, false
	}
	for _, o := range s.find(ingress, func(o *object) bool { return !o.canary && o.has(alias) && o.hosts[0] != "" }) {
		if _, domain, _ := strings.Cut(o.hosts[0], "."); host == "c."+domain && s.ingressesOf(o.hosts[0])[0].namespace == o.namespace {
			return o.hosts[0], true
		}
	}
	if _, parent, _ := strings.Cut(host, "."); len(s.ingressesOf("*."+parent)) > 0 {
		return "*." + parent, false
	}
	return "", false
}

// against adds the rules of the other API, which has lost the host.
func (c choice) against(others []choice) choice {
	for _, l := range others {
		if c.object == nil || l.object == nil {
			continue
		}
		patterns := func(c choice) bool {
			return c.match == regex || slices.ContainsFunc(c.neighbours, (*object).turnsHost)
		}
		order, plain := cmp.Compare(l.rank(), c.rank()), !patterns(c) && !patterns(l)
		if plain && order < 0 && l.match != fallback {
			continue // a more specific open rule stays open
		}
		specific := plain && (order > 0 || order == 0 && c.method == "" && !c.beta) || c.path == "/" && c.match == prefix && l.path != "/"
		c.losers = append(append(slices.Clip(c.losers), loser{l, specific && len(others) == 1}), doubtful(l.losers)...)
	}
	return c
}

func doubtful(losers []loser) (all []loser) {
	for _, l := range losers {
		all = append(all, loser{l.choice, false})
	}
	return all
}

// rank orders paths as both specifications do. Regular expressions stand where the manual puts them for HTTPRoutes.
func (r rule) rank() int {
	return 1000*slices.Index([]match{fallback, prefix, regex, exact}, r.match) + len(r.path)
}

func (r rule) matchesPlainly(path string) bool {
	return either(r.match == exact, path == r.path, below(path, r.path))
}

var compiled sync.Map

// matches uses Go's regular expressions, which agree with PCRE on all that is drawn. For a backend, a line feed is a character like any other.
func matches(pattern, path string) bool {
	re, ok := compiled.Load(pattern)
	if !ok {
		re, _ = compiled.LoadOrStore(pattern, regexp.MustCompile("(?s)"+pattern))
	}
	return re.(*regexp.Regexp).MatchString(path)
}

// routeRules tries the HTTPRoutes of one host name after the other. Of equal matches, the oldest and then the first wins.
func routeRules(q request, path string, edge *object, byName ...[]*object) (best choice) {
	score := func(r rule) int { return r.rank()*4 + either(r.method != "", 2, 0) + either(r.beta, 1, 0) }
	var refused []choice
	for _, objects := range byName {
		for _, o := range objects {
			for _, r := range o.rules {
				fits := r.match == regex && matches("^(?:"+r.path+")$", path) || r.matchesPlainly(path)
				switch c := (choice{object: o, rule: r, neighbours: []*object{edge}}); {
				case !fits || cmp.Or(r.method, q.method) != q.method || r.beta && !q.beta:
				case edge.withholds(o.namespace, r.path):
					refused = append(refused, c)
				case best.object == nil || score(r) > score(best.rule):
					best = c
				}
			}
		}
		if best.object != nil {
			break
		}
	}
	return best.besideRefused(refused)
}

// turnsHost reports whether an Ingress has the paths of its host read as regular expressions.
func (o *object) turnsHost() bool { return o.hasPatterns() || o.has(rewriteTarget) }

// routeIngresses matches the paths of one host. An Ingress that is broken, or has lost a path, may or may not turn the paths of its
// neighbours into regular expressions.
func (s scene) routeIngresses(name, path string) []choice {
	all := s.ingressesOf(name)
	turning := where(all, (*object).turnsHost)
	choices := routePaths(all, turning, path)
	if len(turning) == 0 {
		return choices
	}
	surely := where(turning, func(t *object) bool {
		return s.sound(t) && !slices.ContainsFunc(all, func(o *object) bool { return o.age < t.age && (o.namespace != t.namespace || o.sharesPath(t)) })
	})
	if len(surely) < len(turning) {
		choices = append(choices, routePaths(all, surely, path)...)
	}
	// Older paths of other namespaces keep their requests, and may also be matched as regular expressions.
	for _, t := range turning {
		if older := where(all, func(o *object) bool { return o.namespace != t.namespace && o.age < t.age }); len(older) > 0 {
			choices = append(choices, where(routePaths(older, older, path), func(c choice) bool { return c.object != nil })...)
		}
	}
	return choices
}

func (o *object) sharesPath(other *object) bool {
	return slices.ContainsFunc(o.rules, func(r rule) bool {
		return slices.ContainsFunc(other.rules, func(theirs rule) bool { return theirs.path == r.path })
	})
}

// routePaths reads paths as regular expressions if their Ingress is in the namespace of one that turns the host, or younger.
func routePaths(all, turning []*object, path string) []choice {
	isTurned := func(o *object) bool {
		return o.turnsHost() || slices.ContainsFunc(turning, func(t *object) bool { return t.namespace == o.namespace || t.age < o.age })
	}
	length := func(r rule) int { return either(r.match == fallback, 0, len(r.path)) }
	var plain, patterns []choice
	for _, o := range all {
		turned := isTurned(o)
		for _, r := range o.rules {
			c := choice{object: o, rule: r, neighbours: all}
			if turned && matches("(?i)^"+r.path, path) {
				patterns = append(patterns, c)
			} else if !turned && r.matchesPlainly(path) {
				plain = append(plain, c)
			}
		}
	}
	choices := append(best(plain, rule.rank), best(patterns, length)...)
	// Beside a default backend, an Exact "/" may match only itself, unless its own Ingress has checks and asks for regular expressions.
	rest := where(patterns, func(c choice) bool {
		return c.match != exact || c.path != "/" || path == "/" || c.hasChecks() && c.turnsHost()
	})
	if len(rest) < len(patterns) && slices.ContainsFunc(rest, func(c choice) bool { return c.match == fallback }) {
		choices = append(choices, best(rest, length)...)
	}
	// The manual does not say whether a protected Exact "/" takes other paths from a broken default backend that has checks, too.
	if path != "/" && slices.ContainsFunc(patterns, func(c choice) bool { return c.match == fallback && c.mistake != nil && c.hasChecks() }) {
		for i, c := range choices {
			choices[i].unsure = c.unsure || c.match == exact && c.path == "/"
		}
	}
	// A regular expression can also lose against an older path that is none, and that does not match this request.
	for _, c := range best(patterns, length) {
		if slices.ContainsFunc(all, func(o *object) bool {
			return !isTurned(o) && slices.ContainsFunc(o.rules, func(r rule) bool { return r.path == c.path })
		}) {
			return append(choices, choice{})
		}
	}
	if len(choices) == 0 {
		return []choice{{}}
	}
	return choices
}

// best keeps the rules of the highest rank. Of those with the same path and type, the oldest wins.
func best(matching []choice, rank func(rule) int) (winners []choice) {
	slices.SortStableFunc(matching, func(a, b choice) int { return cmp.Compare(rank(b.rule), rank(a.rule)) })
	for _, c := range matching {
		i := slices.IndexFunc(winners, func(w choice) bool { return w.path == c.path && (w.match == c.match || c.match == fallback) })
		switch {
		case i >= 0:
			winners[i].losers = append(winners[i].losers, loser{c, winners[i].match == c.match})
		case rank(c.rule) == rank(matching[0].rule):
			winners = append(winners, c)
		}
	}
	return winners
}
