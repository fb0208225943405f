package traefik

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// This file converts Traefik's rewrite and redirect middlewares. Traefik can chain them and use regular expressions, but a Gateway API
// rule has at most one such filter, which replaces a prefix or the whole path with fixed text.
//
// So the converter simulates the chain on sample paths around each literal that the middlewares mention. Each range of paths that behaves
// the same way becomes a rule. For example, stripPrefix /api turns the sample /api/k7q into /k7q, which gives "replace /api with /".

// urlTransform simulates a middleware that rewrites the path or redirects.
type move struct {
	run func(*request)
	// paths and hosts are the literals in the middleware's patterns.
	paths, hosts []string
	// needsHost is true if the result also depends on part of the hostname, so that the simulation needs an exact host.
	needsHost bool
	// rewrites is true for a rewrite, and false for a redirect.
	rewrites bool
	// addedPrefix is the prefix of an addPrefix middleware.
	adds string
}

// request is a simulated request that passes through the middlewares.
type request struct {
	scheme, host, port, path string
	// stripped is the value of X-Forwarded-Prefix.
	stripped string
	// status is the status code of a redirect, or 0. redirectStep is the index of the middleware that redirected.
	status, stop int
}

func (r *request) url() string {
	return r.scheme + "://" + strings.TrimSuffix(r.host+":"+r.port, ":") + r.path
}

func rooted(path string) string { return "/" + strings.TrimLeft(path, "/") }

func redirectStatus(permanent bool) int { //nolint:revive // flag-parameter: the boolean is the value to convert
	if permanent {
		return 301
	}
	return 302
}

func toScheme(scheme, port string, status int) *move {
	if port == usualPort(scheme) {
		port = ""
	}
	return &move{run: func(r *request) {
		if r.scheme != scheme || r.port != port {
			r.scheme = scheme
			r.port = port
			r.status = status
		}
	}}
}

func usualPort(scheme string) string { return map[string]string{"http": "80", "https": "443"}[scheme] }

const noReplacedPath = "the backend does not get the header X-Replaced-Path"

// readURLTransform builds the simulation of a middleware. If the middleware cannot be converted, it returns nil and makes the routes
// fail closed, because the rewrite or redirect may be all that keeps clients away from a path.
func readMove(kind string, f framework.Field) *move {
	switch kind {
	case "redirectScheme":
		return toScheme(cmp.Or(f.Get("scheme").Text(), "https"), f.Get("port").Text(), redirectStatus(f.Get("permanent").Bool()))
	case "addPrefix":
		prefix := f.Get("prefix").Text()
		return &move{adds: prefix, run: func(r *request) { r.path = rooted(prefix + r.path) }}
	case "replacePath":
		f.Get("path").Note(noReplacedPath)
		path := f.Get("path").Text()
		return &move{run: func(r *request) { r.path = rooted(path) }}
	case "stripPrefix":
		f.Get("forceSlash").Use()
		var patterns []string
		for _, prefix := range f.Get("prefixes").Texts() {
			patterns = append(patterns, regexp.QuoteMeta(strings.TrimSpace(prefix)))
		}
		return withPatterns(f, patterns, strip)
	case "stripPrefixRegex":
		return withPatterns(f, f.Get("regex").Texts(), strip)
	}
	replacement := f.Get("replacement").Text()
	if kind == "replacePathRegex" {
		f.Get("replacement").Note(noReplacedPath)
		return withPatterns(f, []string{f.Get("regex").Text()}, func(re *regexp.Regexp, r *request) bool {
			r.path = rooted(re.ReplaceAllString(r.path, replacement))
			return true
		})
	}
	// The only remaining kind is redirectRegex.
	status := redirectStatus(f.Get("permanent").Bool())
	return withPatterns(f, []string{f.Get("regex").Text()}, func(re *regexp.Regexp, r *request) bool {
		if to := re.ReplaceAllString(r.url(), replacement); to != r.url() {
			r.redirect(to, status)
		}
		return true
	})
}

func strip(re *regexp.Regexp, r *request) bool {
	prefix := re.FindString(r.path)
	rest, begins := strings.CutPrefix(r.path, prefix)
	if begins = begins && prefix != ""; begins {
		r.path = rooted(rest)
		r.stripped = prefix
	}
	return begins
}

// redirect points the request at a new location. It clears the scheme to signal a target that is neither an HTTP URL nor a path.
func (r *request) redirect(to string, status int) {
	r.status = status
	switch u, err := url.Parse(to); {
	case err == nil && u.Host == "" && strings.HasPrefix(to, "/"):
		r.path = to
	case err == nil && u.Host != "" && usualPort(u.Scheme) != "":
		_, rest, _ := strings.Cut(to, u.Host)
		r.scheme, r.host, r.port, r.path = u.Scheme, u.Hostname(), u.Port(), rooted(rest)
	default:
		r.scheme = ""
	}
}

// newRegexTransform returns a transform that calls apply with each pattern in turn, until apply returns true. For a pattern that
// cannot be converted, it fails closed and returns nil.
func withPatterns(f framework.Field, patterns []string, apply func(*regexp.Regexp, *request) bool) *move {
	m := &move{}
	var compiled []*regexp.Regexp
	for _, pattern := range patterns {
		re, err := regexp.Compile(strings.TrimSpace(pattern))
		if err != nil {
			f.Close("the regular expression is invalid")
			return nil
		}
		hosts, paths, anyHost, ok := rule.Landmarks(re)
		if !ok {
			f.Close("Gateway API replaces only a whole path or a literal prefix, and this regular expression asks for more; write a rule for each path")
			return nil
		}
		compiled = append(compiled, re)
		m.hosts = append(m.hosts, hosts...)
		m.paths = append(m.paths, paths...)
		m.needsHost = m.needsHost || !anyHost
	}
	m.run = func(r *request) {
		_ = slices.ContainsFunc(compiled, func(re *regexp.Regexp) bool { return apply(re, r) })
	}
	return m
}

// effect is the result of a chain for a range of paths. The embedded request's path replaces oldPrefix, or the entire path if
// replacesWholePath is true. The zero value changes nothing.
type effect struct {
	request
	from  string
	whole bool
}

func (e effect) on(path string) request {
	if !e.whole {
		e.path = rooted(e.path + strings.TrimPrefix(path, e.from))
	}
	return e.request
}

// pathRange is a set of paths on which the chain has the same effect.
type piece struct {
	paths rule.Path
	effect
	// unconvertible is true if Traefik rewrites these paths in a way that no filter can express.
	loose bool
	// literal is the text around which the range was found. sample is one path in the range.
	mark, sample string
}

// Arbitrary text for the sample requests, which is unlikely to appear in a real configuration.
const (
	sampleHost   = "k7q.w3z"
	sampleText   = "k7q"
	otherSamples = "/w3/Z9.j/"
)

// simulation finds out how the steps (converted middlewares) treat the requests for one host and port.
type survey struct {
	steps []*step
	start request
	// ranges holds the results. If ranges overlap, the later one wins.
	pieces []piece
}

// run passes a path through the steps. The result has a scheme and port only for a redirect, and a host only if the host changed.
func (s *survey) run(path string) request {
	r := s.start
	r.path = path
	for i, st := range s.steps {
		if st.move == nil {
			continue
		}
		if st.run(&r); r.status != 0 {
			if r.stop, r.stripped = i, ""; r.host == s.start.host {
				r.host = ""
			}
			return r
		}
	}
	return request{path: r.path, stripped: r.stripped}
}

// predicts reports whether the ranges found so far give the same result for these paths as running the steps does.
func (s *survey) known(paths ...string) bool {
	return !slices.ContainsFunc(paths, func(path string) bool {
		var e effect
		for _, p := range s.pieces {
			if p.paths.Has(path) && !p.loose {
				e = p.effect
			}
		}
		return e.on(path) != s.run(path)
	})
}

// literalPaths returns the request paths at which the chain's behavior may change, shortest first. It translates each step's literals
// back through the earlier steps: after stripPrefix /api, the literal /old corresponds to the request path /api/old.
func (s *survey) landmarks() []string {
	var marks []string
	for _, st := range slices.Backward(s.steps) {
		if st.move == nil {
			continue
		}
		for _, later := range slices.Clone(marks) {
			marks = append(marks, strings.TrimPrefix(later, strings.TrimSuffix(st.adds, "/")))
			for _, own := range st.paths {
				marks = append(marks, strings.TrimSuffix(own, "/")+later)
			}
		}
		marks = append(marks, st.paths...)
	}
	marks = append(marks, "")
	slices.SortFunc(marks, func(a, b string) int { return cmp.Or(len(a)-len(b), cmp.Compare(a, b)) })
	return slices.Compact(marks)
}

// findRanges tries samples around each literal, and adds a range wherever the earlier ranges predict the wrong result. It returns
// false if it finds an effect that no filter can express.
func (s *survey) explore() bool {
	s.pieces = []piece{{}}
	for _, mark := range s.landmarks() {
		base := strings.TrimSuffix(mark, "/")
		if base != "" {
			s.stray(rule.Deeper(mark), "/"+sampleText+mark, mark)
		}
		if base == mark && base != "" {
			s.stray(rule.NewPath(rule.Tail, base), base+sampleText, mark)
		}
		// Try two paths below the literal. If both give the same result, the whole path is replaced; otherwise only the prefix is.
		if first, second := base+"/"+sampleText, base+otherSamples; !s.known(first, second) {
			e := effect{request: s.run(first), from: base, whole: s.run(first) == s.run(second)}
			if !e.whole {
				e.path = strings.TrimSuffix(e.path, "/"+sampleText)
			}
			s.pieces = append(s.pieces, piece{paths: rule.NewPath(rule.Element, base), effect: e, mark: mark, sample: first})
			if !s.known(first, second) || !e.whole && strings.ContainsAny(e.path, "?#") {
				return false
			}
		}
		// Try the literal itself, with and without a trailing slash.
		for _, path := range []string{rooted(base), base + "/"} {
			if !s.known(path) {
				s.pieces = append(s.pieces, piece{paths: rule.NewPath(rule.Exact, path), effect: effect{request: s.run(path), whole: true}, mark: mark, sample: path})
			}
		}
	}
	// A redirect needs a valid target, whose host is not built from the sample.
	return !slices.ContainsFunc(s.pieces, func(p piece) bool {
		return p.status != 0 && (p.scheme == "" || strings.Contains(p.host, sampleText))
	})
}

// probePartialMatch tries paths that contain a literal, but not as their leading segments, such as /k7q/api and /apik7q for /api. If
// Traefik redirects them, they get the same target as the literal, so that they still never reach the backend. A rewrite of such paths
// is unconvertible.
func (s *survey) stray(paths rule.Path, sample, mark string) {
	if s.known(sample) {
		return
	}
	r := s.run(sample)
	if own := s.run(mark); own.status != 0 {
		r.path = own.path
	}
	r.path = rooted(strings.ReplaceAll(r.path, sampleText, ""))
	s.pieces = append(s.pieces, piece{paths, effect{request: r, whole: true}, r.status == 0, mark, sample})
}

// branch is a part of a match with the effect that the steps have on it.
type branch struct {
	rule.Match
	effect
}

// chain is the middlewares of a rule.
type chain struct {
	steps []*step
	from  framework.Field
	// restricts is true if the rule's requests must not fall through to another rule, for example because it checks access.
	restricts bool
}

// branches splits a match into parts on which the steps have a single effect, with the most specific part first. If that is
// impossible, it makes the routes fail closed.
func (c chain) branches(m rule.Match, scheme string, port int) (all []branch) {
	s := &survey{steps: c.steps, start: request{scheme: scheme, host: m.Host.Name, port: strconv.Itoa(port)}}
	if s.start.port == usualPort(scheme) {
		s.start.port = ""
	}
	moves := slices.DeleteFunc(slices.Clone(c.steps), func(st *step) bool { return st.move == nil })
	if !m.Host.IsExact() {
		s.start.host = sampleHost + strings.TrimPrefix(m.Host.Name, "*")
		for _, st := range moves {
			for _, host := range st.hosts {
				if part, found := m.Meet(rule.Match{Host: rule.Host{Name: host}}); found {
					all = append(all, c.branches(part, scheme, port)...)
				}
			}
		}
	}
	if !s.explore() || !m.Host.IsExact() && slices.ContainsFunc(moves, func(st *step) bool { return st.needsHost }) {
		for _, st := range moves {
			st.from.Close("Gateway API can replace the host, and the whole path or a prefix, only by fixed texts, and this asks for more")
		}
		return append(all, branch{Match: m})
	}
	for _, p := range slices.Backward(s.pieces) {
		part, found := m.Meet(rule.Match{Path: p.paths})
		covers := rule.Match{Path: p.paths}.Covers(m)
		switch {
		case !found:
		case !p.loose:
			if all = append(all, branch{part, c.withQuery(s, p)}); covers {
				return all
			}
		case !p.paths.IsTail():
			c.from.Differs("a path that has %s behind its beginning is not rewritten there; begin the regular expression with ^", p.mark)
		case covers && m.Path.IsTail() && !c.restricts:
			c.from.Differs("%s", framework.PrefixDiffers(p.mark, "go to other rules", framework.WholeSegments))
			return all
		default:
			c.from.Differs("%s", framework.PrefixDiffers(p.mark, "keep the prefix", framework.WholeSegments))
		}
	}
	return all
}

// effectWithQuery returns a range's effect, adjusted for query strings. Traefik's redirect patterns see the query and may drop it.
// headgate's redirect filter keeps the query, unless the target path ends in "?".
func (c chain) withQuery(s *survey, p piece) effect {
	if p.status == 0 || !p.whole {
		return p.effect
	}
	switch plain, asked := s.run(p.sample), s.run(p.sample+"?"+sampleText); {
	case plain.path != p.path:
		c.from.Note("a path that only contains %s is redirected to %s", p.mark, p.path)
	case asked.status == 0:
		c.from.Note("%s is redirected with a query, too", p.sample)
	case asked.path == plain.path && !strings.ContainsAny(p.path, "?#"):
		p.path += "?"
	}
	return p.effect
}

func guarded(steps []*step) bool {
	return slices.ContainsFunc(steps, func(st *step) bool { return st.guards })
}
