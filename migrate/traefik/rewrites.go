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
// So the converter simulates the chain of middlewares on sample paths. For example, stripPrefix /api turns the sample /api/k7q into /k7q.
// That gives a rule for the prefix /api, with the filter "replace /api with /". The samples are built from the "literals": the fixed paths
// that the middlewares mention, such as /api.
//
// Start reading at chain.splitByEffect.

// urlTransform simulates a middleware that rewrites the path or redirects.
type urlTransform struct {
	apply func(*request)
	// literalPaths and literalHosts are the fixed texts in the middleware's patterns, such as "/docs/" and "old.example".
	literalPaths, literalHosts []string
	// needsHost is true if the result also depends on part of the hostname, so that the simulation needs an exact host.
	needsHost   bool
	isRewrite   bool
	addedPrefix string
}

type request struct {
	scheme, host, port, path string
	// strippedPrefix is the prefix that a middleware has removed. Traefik sends it to the backend in X-Forwarded-Prefix.
	strippedPrefix string
	// redirectCode is the status code of a redirect, or 0. redirectStep is the index of the middleware that redirected.
	redirectCode, redirectStep int
}

func (r *request) url() string {
	return r.scheme + "://" + strings.TrimSuffix(r.host+":"+r.port, ":") + r.path
}

func withLeadingSlash(path string) string { return "/" + strings.TrimLeft(path, "/") }

func redirectStatus(permanent bool) int { //nolint:revive // flag-parameter: the boolean is the value to convert
	if permanent {
		return 301
	}
	return 302
}

func redirectToScheme(scheme, port string, status int) *urlTransform {
	if port == defaultPort(scheme) {
		port = ""
	}
	return &urlTransform{apply: func(r *request) {
		if r.scheme != scheme || r.port != port {
			r.scheme = scheme
			r.port = port
			r.redirectCode = status
		}
	}}
}

func defaultPort(scheme string) string {
	return map[string]string{"http": "80", "https": "443"}[scheme]
}

const noReplacedPathMessage = "the pod does not get the header X-Replaced-Path"

// readURLTransform builds the simulation of a middleware. If the middleware cannot be converted, it returns nil and makes the routes
// fail closed, because the rewrite or redirect may be all that keeps clients away from a path.
func readURLTransform(kind string, config framework.Field) *urlTransform {
	switch kind {
	case "redirectScheme":
		return redirectToScheme(cmp.Or(config.Get("scheme").Text(), "https"), config.Get("port").Text(),
			redirectStatus(config.Get("permanent").Bool()))
	case "addPrefix":
		prefix := config.Get("prefix").Text()
		return &urlTransform{addedPrefix: prefix, apply: func(r *request) { r.path = withLeadingSlash(prefix + r.path) }}
	case "replacePath":
		config.Get("path").Differs(noReplacedPathMessage)
		path := config.Get("path").Text()
		return &urlTransform{apply: func(r *request) { r.path = withLeadingSlash(path) }}
	case "stripPrefix":
		config.Get("forceSlash").MarkConverted() // The path always keeps a leading slash.
		var patterns []string
		for _, prefix := range config.Get("prefixes").Texts() {
			patterns = append(patterns, regexp.QuoteMeta(strings.TrimSpace(prefix)))
		}
		return newRegexTransform(config, patterns, stripMatchedPrefix)
	case "stripPrefixRegex":
		return newRegexTransform(config, config.Get("regex").Texts(), stripMatchedPrefix)
	}
	replacement := config.Get("replacement").Text()
	if kind == "replacePathRegex" {
		config.Get("replacement").Differs(noReplacedPathMessage)
		return newRegexTransform(config, []string{config.Get("regex").Text()}, func(re *regexp.Regexp, r *request) bool {
			r.path = withLeadingSlash(re.ReplaceAllString(r.path, replacement))
			return true
		})
	}
	// The only remaining kind is redirectRegex. Its pattern sees the whole URL, and it redirects only if the URL changes.
	status := redirectStatus(config.Get("permanent").Bool())
	return newRegexTransform(config, []string{config.Get("regex").Text()}, func(re *regexp.Regexp, r *request) bool {
		if to := re.ReplaceAllString(r.url(), replacement); to != r.url() {
			r.redirect(to, status)
		}
		return true
	})
}

func stripMatchedPrefix(re *regexp.Regexp, r *request) bool {
	prefix := re.FindString(r.path)
	rest, isPrefix := strings.CutPrefix(r.path, prefix)
	if !isPrefix || prefix == "" {
		return false
	}
	r.path = withLeadingSlash(rest)
	r.strippedPrefix = prefix
	return true
}

// redirect points the request at a new location. If the target is neither an HTTP URL nor a path, it clears the scheme. findRanges later
// recognizes an invalid target by that empty scheme.
func (r *request) redirect(to string, status int) {
	r.redirectCode = status
	switch u, err := url.Parse(to); {
	case err == nil && u.Host == "" && strings.HasPrefix(to, "/"):
		r.path = to
	case err == nil && u.Host != "" && defaultPort(u.Scheme) != "":
		_, rest, _ := strings.Cut(to, u.Host)
		r.scheme = u.Scheme
		r.host = u.Hostname()
		r.port = u.Port()
		r.path = withLeadingSlash(rest)
	default:
		r.scheme = ""
	}
}

func newRegexTransform(config framework.Field, patterns []string, applyPattern func(*regexp.Regexp, *request) bool) *urlTransform {
	transform := &urlTransform{}
	var compiled []*regexp.Regexp
	for _, pattern := range patterns {
		re, err := regexp.Compile(strings.TrimSpace(pattern))
		if err != nil {
			config.FailClosed("the regular expression is invalid")
			return nil
		}
		// onlyWholeHosts is false if the pattern tests only a part of the hostname, as `^https://www\..*` does.
		hosts, paths, onlyWholeHosts, ok := rule.ExtractLiterals(re)
		if !ok {
			config.FailClosed(
				"Gateway API can replace only a whole path or a literal prefix, which cannot express this regular expression; " +
					"write a rule for each path")
			return nil
		}
		compiled = append(compiled, re)
		transform.literalHosts = append(transform.literalHosts, hosts...)
		transform.literalPaths = append(transform.literalPaths, paths...)
		transform.needsHost = transform.needsHost || !onlyWholeHosts
	}
	transform.apply = func(r *request) {
		for _, re := range compiled {
			if applyPattern(re, r) {
				return
			}
		}
	}
	return transform
}

// effect is what a chain of middlewares does to a set of paths, in a form that a Gateway API filter can express. For example:
//
//	stripPrefix /api:    {oldPrefix: "/api", path: ""}
//	replacePath /index:  {replacesWholePath: true, path: "/index"}
//
// The zero value changes nothing.
type effect struct {
	// request is a template for the resulting request. Its path is the replacement for oldPrefix, or for the whole path. Its other fields,
	// such as the host and status of a redirect, are the same for all paths.
	request
	oldPrefix         string
	replacesWholePath bool
}

func (e effect) applyTo(requestPath string) request {
	result := e.request
	if !e.replacesWholePath {
		newPrefix := e.path
		result.path = withLeadingSlash(newPrefix + strings.TrimPrefix(requestPath, e.oldPrefix))
	}
	return result
}

// pathRange is a set of paths on which the chain has the same effect.
type pathRange struct {
	paths rule.Path
	effect
	// unconvertible is true if Traefik rewrites these paths in a way that no filter can express.
	unconvertible bool
	// literal is the fixed path that led to the range, such as /api. sample is one path in the range, such as /api/k7q.
	literal, sample string
}

// Arbitrary text for the sample requests, which is unlikely to appear in a real configuration.
const (
	sampleHost       = "k7q.w3z"
	sampleText       = "k7q"
	secondSamplePath = "/w3/Z9.j/"
)

// simulation finds out how a chain of middlewares treats the requests for one host and port.
type simulation struct {
	steps []*step
	start request
	// ranges holds the results. If ranges overlap, the later one wins.
	ranges []pathRange
}

// run passes a request with the given path through the steps. The result keeps only what a filter needs, so that results can be compared
// with ==. It has a scheme and a port only for a redirect, and a host only for a redirect to another host.
func (s *simulation) run(path string) request {
	r := s.start
	r.path = path
	for i, st := range s.steps {
		if st.urlTransform == nil {
			continue
		}
		st.urlTransform.apply(&r)
		if r.redirectCode != 0 {
			r.redirectStep = i
			r.strippedPrefix = ""
			if r.host == s.start.host {
				r.host = ""
			}
			return r
		}
	}
	return request{path: r.path, strippedPrefix: r.strippedPrefix}
}

func (s *simulation) predicts(paths ...string) bool {
	for _, path := range paths {
		var e effect
		for _, p := range s.ranges {
			if p.paths.Has(path) && !p.unconvertible {
				e = p.effect
			}
		}
		if e.applyTo(path) != s.run(path) {
			return false
		}
	}
	return true
}

// literalsInRequestPath returns the request paths at which the chain's behavior may change, shortest first. It translates each step's
// literals back through the earlier steps: after stripPrefix /api, the literal /old corresponds to the request path /api/old.
func (s *simulation) literalsInRequestPath() []string {
	var literals []string
	for _, st := range slices.Backward(s.steps) {
		if st.urlTransform == nil {
			continue
		}
		for _, laterLiteral := range slices.Clone(literals) {
			// Undo an added prefix: after addPrefix /v1, the literal /v1/old corresponds to /old.
			literals = append(literals, strings.TrimPrefix(laterLiteral, strings.TrimSuffix(st.addedPrefix, "/")))
			// Put back each prefix that this step may have stripped.
			for _, prefix := range st.literalPaths {
				literals = append(literals, strings.TrimSuffix(prefix, "/")+laterLiteral)
			}
		}
		literals = append(literals, st.literalPaths...)
	}
	literals = append(literals, "") // The empty literal stands for the root.
	slices.SortFunc(literals, func(a, b string) int { return cmp.Or(len(a)-len(b), cmp.Compare(a, b)) })
	return slices.Compact(literals)
}

// findRanges tries samples around each literal, and adds a range wherever the earlier ranges predict the wrong result. It returns
// false if it finds an effect that no filter can express.
func (s *simulation) findRanges() bool {
	s.ranges = []pathRange{{}}
	for _, literal := range s.literalsInRequestPath() {
		base := strings.TrimSuffix(literal, "/")
		isRoot := base == ""
		hasTrailingSlash := base != literal
		if !isRoot {
			s.probePartialMatch(rule.ContainingLater(literal), "/"+sampleText+literal, literal)
		}
		if !isRoot && !hasTrailingSlash {
			s.probePartialMatch(rule.NewPath(rule.PartialSegment, base), base+sampleText, literal)
		}
		if convertible := s.probeBelowLiteral(literal); !convertible {
			return false
		}
		s.probeExactPath(withLeadingSlash(base), literal)
		s.probeExactPath(base+"/", literal)
	}
	// Each redirect needs a target that a filter can express. An empty scheme means that the target was no HTTP URL. A host with the sample
	// text in it was built from a part of the request, but a filter can redirect only to a fixed host.
	for _, p := range s.ranges {
		redirects := p.redirectCode != 0
		targetIsInvalid := p.scheme == "" || strings.Contains(p.host, sampleText)
		if redirects && targetIsInvalid {
			return false
		}
	}
	return true
}

// probeBelowLiteral tries two paths below a literal, such as /api/k7q and /api/w3/Z9.j/ for /api. If both give the same result, the
// chain replaces the whole path. Otherwise it replaces the prefix. The result is false if neither explains what the chain does.
func (s *simulation) probeBelowLiteral(literal string) (convertible bool) {
	prefix := strings.TrimSuffix(literal, "/")
	first := prefix + "/" + sampleText
	second := prefix + secondSamplePath
	if s.predicts(first, second) {
		return true
	}
	e := effect{request: s.run(first), oldPrefix: prefix, replacesWholePath: s.run(first) == s.run(second)}
	if !e.replacesWholePath {
		e.path = strings.TrimSuffix(e.path, "/"+sampleText) // If /api/k7q has become /v2/k7q, the new prefix is /v2.
	}
	s.ranges = append(s.ranges, pathRange{paths: rule.NewPath(rule.SegmentPrefix, prefix), effect: e, literal: literal, sample: first})
	// A filter appends the rest of the path to the new prefix, so that prefix cannot contain a query or a fragment.
	prefixHasQueryOrFragment := !e.replacesWholePath && strings.ContainsAny(e.path, "?#")
	return s.predicts(first, second) && !prefixHasQueryOrFragment
}

func (s *simulation) probeExactPath(path, literal string) {
	if !s.predicts(path) {
		e := effect{request: s.run(path), replacesWholePath: true}
		s.ranges = append(s.ranges, pathRange{paths: rule.NewPath(rule.Exact, path), effect: e, literal: literal, sample: path})
	}
}

// probePartialMatch tries a sample that contains a literal, but not as its leading segments, such as /k7q/api or /apik7q for /api. If the
// earlier ranges predict the wrong result, it adds a range for paths, the set of all paths like the sample.
//
// No filter can reproduce exactly what Traefik does with such paths:
//   - If Traefik redirects them, they all get the same target as the literal itself, so that they still never reach the backend.
//   - If Traefik rewrites them, the range is marked as unconvertible.
func (s *simulation) probePartialMatch(paths rule.Path, sample, literal string) {
	if s.predicts(sample) {
		return
	}
	r := s.run(sample)
	if literalResult := s.run(literal); literalResult.redirectCode != 0 {
		r.path = literalResult.path
	}
	r.path = withLeadingSlash(strings.ReplaceAll(r.path, sampleText, "")) // The made-up text must not end up in a rule.
	s.ranges = append(s.ranges, pathRange{
		paths: paths, effect: effect{request: r, replacesWholePath: true}, unconvertible: r.redirectCode == 0, literal: literal, sample: sample,
	})
}

// branch is a subset of the requests that a rule matches, together with the effect that the steps have on these requests.
type branch struct {
	rule.Match
	effect
}

type chain struct {
	steps []*step
	from  framework.Field // the rule in the input, which gets the findings for the migration report
	// mustNotFallThrough is true if no other rule may get any of the rule's requests, for example because the rule checks access.
	mustNotFallThrough bool
}

// The most specific branch comes first. If no such split is possible, it makes the routes fail closed.
func (c chain) splitByEffect(match rule.Match, scheme string, port int) (branches []branch) {
	sim := &simulation{steps: c.steps, start: request{scheme: scheme, host: match.Host.Name, port: strconv.Itoa(port)}}
	if sim.start.port == defaultPort(scheme) {
		sim.start.port = ""
	}
	transforms := slices.DeleteFunc(slices.Clone(c.steps), func(st *step) bool { return st.urlTransform == nil })
	// If the match has a wildcard host or no host, simulate it with a made-up host. A host that a pattern names may behave differently, so it
	// first gets branches of its own, through a recursive call.
	if !match.Host.IsExact() {
		sim.start.host = sampleHost + strings.TrimPrefix(match.Host.Name, "*")
		for _, st := range transforms {
			for _, host := range st.literalHosts {
				if hostMatch, found := match.Intersect(rule.Match{Host: rule.Host{Name: host}}); found {
					branches = append(branches, c.splitByEffect(hostMatch, scheme, port)...)
				}
			}
		}
	}
	convertible := sim.findRanges()
	lacksExactHost := !match.Host.IsExact() && slices.ContainsFunc(transforms, func(st *step) bool { return st.needsHost })
	if !convertible || lacksExactHost {
		for _, st := range transforms {
			st.from.FailClosed(
				"Gateway API can replace only the host, the whole path or a prefix, and only with fixed text, which cannot express this middleware")
		}
		return append(branches, branch{Match: match})
	}
	return append(branches, c.branchesOfRanges(match, sim)...)
}

func (c chain) branchesOfRanges(match rule.Match, sim *simulation) (branches []branch) {
	// Later ranges are more specific, so go backwards. Stop at a range that covers the whole match.
	for _, candidate := range slices.Backward(sim.ranges) {
		rangeMatch := rule.Match{Path: candidate.paths}
		overlap, overlaps := match.Intersect(rangeMatch)
		if !overlaps {
			continue
		}
		coversWholeMatch := rangeMatch.Covers(match)
		if !candidate.unconvertible {
			branches = append(branches, branch{Match: overlap, effect: c.effectWithQuery(sim, candidate)})
			if coversWholeMatch {
				return branches
			}
			continue
		}
		// An unconvertible range gets no branch, only a finding in the report. Its paths end up in the branch of a less specific range.
		// For the literal /api, there are two such ranges: the paths like /x/api, and the paths like /apix (a "partial segment").
		hasLiteralInMiddle := !candidate.paths.IsPartialSegment()
		if hasLiteralInMiddle {
			c.from.Differs(
				"headgate rewrites %s only at the start of a path, not in the middle; begin the regular expression with ^", candidate.literal)
			continue
		}
		matchesOnlyPartialSegment := coversWholeMatch && match.Path.IsPartialSegment()
		if matchesOnlyPartialSegment && !c.mustNotFallThrough {
			// Stop here, so that no branch covers the paths like /apix, and other rules get them.
			c.from.Differs("%s", framework.PrefixDiffers(candidate.literal, "go to other rules", framework.WholeSegments))
			return branches
		}
		c.from.Differs("%s", framework.PrefixDiffers(candidate.literal, "keep the prefix", framework.WholeSegments))
	}
	return branches
}

const queryRedirectMessage = "unlike Traefik, headgate also redirects %s if the request has a query string"

// effectWithQuery returns a range's effect, with "?" appended to the target of a redirect if Traefik drops the query. headgate's redirect
// filter drops the query only if its target ends in "?".
func (c chain) effectWithQuery(sim *simulation, p pathRange) effect {
	redirectsToFixedPath := p.redirectCode != 0 && p.replacesWholePath
	if !redirectsToFixedPath {
		return p.effect
	}
	noQuery := sim.run(p.sample)
	withQuery := sim.run(p.sample + "?" + sampleText)
	traefikTarget, convertedTarget := noQuery.path, p.effect.path
	switch {
	case traefikTarget != convertedTarget: // The range has paths like /x/api, and probePartialMatch has given it the target of /api itself.
		c.from.Differs("a path that contains %s, but does not equal it, is redirected to %s", p.literal, p.path)
	case withQuery.redirectCode == 0 && p.sample == "/": // Nearly always, such a redirect only leads to the application's start page.
		c.from.Note(queryRedirectMessage, p.sample)
	case withQuery.redirectCode == 0: // The query may carry the result of a login, which would then start again.
		c.from.Differs(queryRedirectMessage, p.sample)
	case withQuery.path == noQuery.path && !strings.ContainsAny(p.path, "?#"): // Traefik drops the query.
		p.path += "?"
	}
	return p.effect
}

func anyRestrictsAccess(steps []*step) bool {
	return slices.ContainsFunc(steps, func(st *step) bool { return st.restrictsAccess })
}
