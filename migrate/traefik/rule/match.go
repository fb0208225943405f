package rule

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"headgate/migrate/overlap"
)

// Match is one alternative of a Traefik rule: a set of requests that a single Gateway API match can describe. The zero value matches all
// requests.
type Match struct {
	Host           Host
	Path           Path
	Method         string
	Headers, Query []Condition
	// ClientIP is the address or network of a ClientIP matcher, and DeniedClientIPs are the networks of negated ClientIP matchers. Neither
	// affects whether two matches overlap or cover each other.
	ClientIP        string
	DeniedClientIPs []string
	// OmittedMatcher describes a matcher that Gateway API cannot express, if the rule has one. That matcher is left out, so the match includes
	// more requests than the rule does.
	OmittedMatcher string

	// FromNegatedMethod is true if the match comes from a negation such as !Method(`GET`), which is expanded into one match for each other
	// standard method. Methods that Gateway API lacks, such as PROPFIND, are then not matched at all.
	FromNegatedMethod bool

	// The next two fields are used only while the rule is being parsed. They hold host conditions that Gateway API cannot express, and
	// resolveHost clears them at the end.
	//
	// complexHost is set if the host comes from a HostRegexp that cannot be written as hostnames. Only Host.traefikPattern then limits the
	// hosts, and Host.Name is "".
	complexHost bool
	// negatedHosts holds matchers such as !Host(`b.test`).
	negatedHosts []Host
}

// Condition matches the value of a header or a query parameter.
type Condition struct {
	Name, Value string
	Regex       bool
}

// Host is an exact hostname, a wildcard such as *.example.com, or "" for all hosts.
type Host struct {
	Name string
	// traefikPattern, if set, matches the hostnames that Traefik accepts. Name may only approximate it: for example, a pattern that
	// allows one label before example.com becomes *.example.com, which allows any number.
	traefikPattern *regexp.Regexp
}

func (h Host) IsExact() bool { return h.Name != "" && h.Name[0] != '*' }

// Includes reports whether h covers a hostname or wildcard under the rules of Gateway API.
func (h Host) Includes(name string) bool {
	if h.IsExact() {
		return h.Name == name
	}
	// "*.example.com" requires the suffix ".example.com". The empty name requires no suffix, and so covers everything.
	return strings.HasSuffix(name, strings.TrimPrefix(h.Name, "*"))
}

// IsWiderThanInTraefik reports whether h is a wildcard that matches more names in Gateway API than in Traefik. It tests a sample name with
// two additional labels, which a Gateway API wildcard always matches.
func (h Host) IsWiderThanInTraefik() bool {
	return strings.HasPrefix(h.Name, "*") && !h.includesInTraefik(Host{Name: "a-1.b" + h.Name[1:]})
}

func (h Host) includesInTraefik(other Host) bool {
	if h.traefikPattern != nil && other.IsExact() {
		return h.traefikPattern.MatchString(other.Name)
	}
	return h.Includes(other.Name)
}

func (h Host) intersect(other Host) (Host, bool) {
	// A wildcard is never narrower than an exact host.
	otherMayBeNarrower := other.IsExact() || !h.IsExact()
	switch {
	case h.Name == other.Name:
		return Host{Name: h.Name, traefikPattern: cmp.Or(h.traefikPattern, other.traefikPattern)}, true
	case otherMayBeNarrower && h.includesInTraefik(other):
		return other, true
	}
	return h, other.includesInTraefik(h)
}

// Area leaves the host open if Traefik has a pattern for it, because Name only approximates that.
func (m Match) Area() (a overlap.Area) {
	if m.Host.traefikPattern == nil {
		a.Host = m.Host.Name
	}
	for _, required := range m.Path.required {
		if len(required.literalPrefix) > len(a.PathPrefix) {
			a.PathPrefix = required.literalPrefix
		}
	}
	return a
}

// Intersect returns a match for the requests that satisfy both matches. found is false if there are certainly no such requests.
func (m Match) Intersect(other Match) (both Match, found bool) {
	both.Host, found = m.Host.intersect(other.Host)
	methodsConflict := m.Method != other.Method && m.Method != "" && other.Method != ""
	if !found || methodsConflict {
		return both, false
	}
	var pathsOverlap, headersOverlap, queriesOverlap bool
	both.Path, pathsOverlap = m.Path.intersect(other.Path)
	both.Headers, headersOverlap = intersectConditions(m.Headers, other.Headers, strings.EqualFold)
	both.Query, queriesOverlap = intersectConditions(m.Query, other.Query, func(a, b string) bool { return a == b })
	both.Method = cmp.Or(m.Method, other.Method)
	both.ClientIP = cmp.Or(m.ClientIP, other.ClientIP)
	both.OmittedMatcher = cmp.Or(m.OmittedMatcher, other.OmittedMatcher)
	if other.ClientIP != "" && other.ClientIP != both.ClientIP { // The two require different networks, but a Match holds only one.
		both.OmittedMatcher = "ClientIP twice"
	}
	both.DeniedClientIPs = slices.Concat(m.DeniedClientIPs, other.DeniedClientIPs)
	both.negatedHosts = slices.Concat(m.negatedHosts, other.negatedHosts)
	both.complexHost = m.complexHost || other.complexHost
	both.FromNegatedMethod = m.FromNegatedMethod || other.FromNegatedMethod
	return both, pathsOverlap && headersOverlap && queriesOverlap
}

// intersectConditions merges two lists of conditions, or returns false if they contradict each other. Gateway API allows only one
// condition per name, so two conditions on the same name are combined with a lookahead.
func intersectConditions(own, others []Condition, sameName func(a, b string) bool) ([]Condition, bool) {
	pattern := func(c Condition) string {
		if c.Regex {
			return c.Value
		}
		return regexp.QuoteMeta(c.Value)
	}
	var merged []Condition
	for _, c := range slices.Concat(own, others) {
		i := slices.IndexFunc(merged, func(known Condition) bool { return sameName(known.Name, c.Name) })
		if i < 0 {
			merged = append(merged, c)
			continue
		}
		earlier := merged[i]
		if pattern(earlier) == pattern(c) {
			continue
		}
		if !earlier.Regex && !c.Regex {
			return nil, false
		}
		combined := "(?=(?:" + pattern(earlier) + ")$)(?:" + pattern(c) + ")"
		merged[i] = Condition{Name: c.Name, Value: combined, Regex: true}
	}
	return merged, true
}

// Covers reports whether m matches every request that other matches, in both Traefik and Gateway API. In doubt it returns false.
func (m Match) Covers(other Match) bool {
	return m.coversIgnoringPath(other) && m.Path.covers(other.Path)
}

func (m Match) coversIgnoringPath(other Match) bool {
	isSubset := func(some, all []Condition) bool {
		return !slices.ContainsFunc(some, func(c Condition) bool { return !slices.Contains(all, c) })
	}
	if !m.Host.Includes(other.Host.Name) || !m.Host.includesInTraefik(other.Host) {
		return false
	}
	coversMethod := m.Method == "" || m.Method == other.Method
	// Fewer conditions match more requests, so other must have every condition that m has.
	return coversMethod && isSubset(m.Headers, other.Headers) && isSubset(m.Query, other.Query)
}

// complement returns the alternatives that together match all requests that m does not match. m must come from a single matcher, such as
// Method(`GET`), so only one of the cases below is needed.
func (m Match) complement() (all []Match) {
	switch {
	case m.Host != Host{}:
		return []Match{{negatedHosts: []Host{m.Host}}}
	case len(m.Path.required) > 0:
		return []Match{{Path: Path{excluded: m.Path.required}}}
	case m.ClientIP != "":
		return []Match{{DeniedClientIPs: []string{m.ClientIP}}}
	case m.Method != "":
		for method := range strings.FieldsSeq("GET HEAD POST PUT PATCH DELETE OPTIONS CONNECT TRACE") {
			if method != m.Method {
				all = append(all, Match{Method: method, FromNegatedMethod: true})
			}
		}
	case len(m.Headers)+len(m.Query) > 0 || m.OmittedMatcher != "":
		return []Match{{OmittedMatcher: "a negated header, query or ALPN"}}
	}
	return all
}

// resolveHost applies complexHost and negatedHosts, which Gateway API cannot express. It returns false if no request can match.
//
// For an exact host, the conditions can be decided at once. A complex HostRegexp needs no test here, because Intersect has already tested
// the exact host against it.
func (m Match) resolveHost() (_ Match, canMatch bool) {
	excluded := false
	switch {
	case m.Host.IsExact():
		excluded = slices.ContainsFunc(m.negatedHosts, func(h Host) bool { return h.includesInTraefik(m.Host) })
	case m.complexHost:
		m.OmittedMatcher = "a HostRegexp that is neither a list of names nor a wildcard"
	case len(m.negatedHosts) > 0:
		m.OmittedMatcher = "a negated host"
	}
	m.complexHost = false
	m.negatedHosts = nil
	return m, !excluded
}

// splitStringPrefix splits a Traefik prefix such as /a into two matches: the Gateway API prefix, for /a and /a/b, and the remainder,
// for paths such as /ab.
func (m Match) splitStringPrefix() []Match {
	// Only a single string prefix that can end inside a segment needs to be split.
	if len(m.Path.required) != 1 || len(m.Path.excluded) > 0 {
		return []Match{m}
	}
	prefix := m.Path.required[0]
	if prefix.kind != StringPrefix || strings.HasSuffix(prefix.text, "/") {
		return []Match{m}
	}
	remainder := m
	remainder.Path = NewPath(PartialSegment, prefix.text)
	m.Path = NewPath(SegmentPrefix, prefix.text)
	return []Match{m, remainder}
}
