package rule

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// Match is one alternative of a Traefik rule: a set of requests that a single Gateway API match can describe. The zero value matches
// all requests.
type Match struct {
	Host           Host
	Path           Path
	Method         string
	Headers, Query []Condition
	// Clients is the address or network of a ClientIP matcher, and DeniedClients are the networks of negated ClientIP matchers. Neither
	// affects whether two matches overlap or cover each other.
	Clients string
	Refused []string
	// OmittedMatcher describes a matcher that Gateway API cannot express, if any. Without it, the match includes too many requests.
	Vague string

	// NotMethod is true if the match comes from a negation such as !Method(`GET`), which is expanded into one match for each other
	// standard method. Methods that Gateway API lacks, such as PROPFIND, are then not matched at all.
	NotMethod bool

	// complexHost marks a HostRegexp that cannot be written as hostnames, and notHosts holds the negated Host matchers. resolveHost
	// evaluates and clears both after the whole rule has been parsed.
	vagueHost bool
	notHosts  []Host
}

// Condition matches the value of a header or a query parameter.
type Condition struct {
	Name, Value string
	Regex       bool
}

// Host is an exact hostname, a wildcard such as *.example.com, or "" for all hosts.
type Host struct {
	Name string
	// traefikPattern, if set, matches the hostnames that Traefik accepts. Name may only approximate it.
	test *regexp.Regexp
}

// IsExact reports whether h is a single hostname.
func (h Host) IsExact() bool { return h.Name != "" && h.Name[0] != '*' }

// Includes reports whether h covers a hostname or wildcard under the rules of Gateway API.
func (h Host) Includes(name string) bool {
	return h.Name == name || !h.IsExact() && strings.HasSuffix(name, strings.TrimPrefix(h.Name, "*"))
}

// IsWider reports whether h is a wildcard that matches more names in Gateway API than in Traefik. It tests a sample name with two
// additional labels, which a Gateway API wildcard always matches.
func (h Host) IsWider() bool {
	return strings.HasPrefix(h.Name, "*") && !h.takes(Host{Name: "a-1.b" + h.Name[1:]})
}

// includesInTraefik reports whether h covers other under Traefik's rules.
func (h Host) takes(other Host) bool {
	if h.test != nil && other.IsExact() {
		return h.test.MatchString(other.Name)
	}
	return h.Includes(other.Name)
}

// intersect returns the narrower of two hosts, or false if they do not overlap.
func (h Host) meet(other Host) (Host, bool) {
	switch {
	case h.Name == other.Name:
		return Host{h.Name, cmp.Or(h.test, other.test)}, true
	case h.takes(other) && (other.IsExact() || !h.IsExact()):
		return other, true
	}
	return h, other.takes(h)
}

// Intersect returns a match for the requests that satisfy both matches. found is false if there are certainly no such requests.
func (m Match) Meet(other Match) (both Match, found bool) {
	if both.Host, found = m.Host.meet(other.Host); !found || m.Method != other.Method && m.Method != "" && other.Method != "" {
		return both, false
	}
	var path, headers, query bool
	both.Path, path = m.Path.meet(other.Path)
	both.Headers, headers = meetConditions(m.Headers, other.Headers, strings.EqualFold)
	both.Query, query = meetConditions(m.Query, other.Query, func(a, b string) bool { return a == b })
	both.Method = cmp.Or(m.Method, other.Method)
	both.Clients = cmp.Or(m.Clients, other.Clients)
	both.Vague = cmp.Or(m.Vague, other.Vague)
	if other.Clients != "" && other.Clients != both.Clients {
		both.Vague = "ClientIP twice"
	}
	both.Refused = slices.Concat(m.Refused, other.Refused)
	both.notHosts = slices.Concat(m.notHosts, other.notHosts)
	both.vagueHost = m.vagueHost || other.vagueHost
	both.NotMethod = m.NotMethod || other.NotMethod
	return both, path && headers && query
}

// intersectConditions merges two lists of conditions, or returns false if they contradict each other. Gateway API allows only one
// condition per name, so two conditions on the same name are combined with a lookahead.
func meetConditions(own, others []Condition, sameName func(a, b string) bool) ([]Condition, bool) {
	pattern := func(c Condition) string {
		if c.Regex {
			return c.Value
		}
		return regexp.QuoteMeta(c.Value)
	}
	var all []Condition
	for _, c := range slices.Concat(own, others) {
		switch i := slices.IndexFunc(all, func(known Condition) bool { return sameName(known.Name, c.Name) }); {
		case i < 0:
			all = append(all, c)
		case pattern(all[i]) == pattern(c):
		case !all[i].Regex && !c.Regex:
			return nil, false
		default:
			all[i] = Condition{c.Name, "(?=(?:" + pattern(all[i]) + ")$)(?:" + pattern(c) + ")", true}
		}
	}
	return all, true
}

// Covers reports whether m matches every request that other matches, in both Traefik and Gateway API. In doubt it returns false.
func (m Match) Covers(other Match) bool {
	return m.coversBesidePath(other) && m.Path.covers(other.Path)
}

func (m Match) coversBesidePath(other Match) bool {
	within := func(some, all []Condition) bool {
		return !slices.ContainsFunc(some, func(c Condition) bool { return !slices.Contains(all, c) })
	}
	return m.Host.Includes(other.Host.Name) && m.Host.takes(other.Host) && (m.Method == "" || m.Method == other.Method) &&
		within(m.Headers, other.Headers) && within(m.Query, other.Query)
}

// complement returns the alternatives that match all other requests. m must come from a single matcher.
func (m Match) complement() (all []Match) {
	switch {
	case m.Host != Host{}:
		return []Match{{notHosts: []Host{m.Host}}}
	case len(m.Path.in) > 0:
		return []Match{{Path: Path{not: m.Path.in}}}
	case m.Clients != "":
		return []Match{{Refused: []string{m.Clients}}}
	case m.Method != "":
		for method := range strings.FieldsSeq("GET HEAD POST PUT PATCH DELETE OPTIONS CONNECT TRACE") {
			if method != m.Method {
				all = append(all, Match{Method: method, NotMethod: true})
			}
		}
	case len(m.Headers)+len(m.Query) > 0 || m.Vague != "":
		return []Match{{Vague: "a negated header, query or ALPN"}}
	}
	return all
}

// resolveHost applies the host conditions that Gateway API cannot express. An exact host can be checked now, and the result is false
// if it is excluded. For any other host, the conditions are recorded in OmittedMatcher.
func (m Match) settleHost() (Match, bool) {
	excluded := slices.ContainsFunc(m.notHosts, func(h Host) bool { return h.takes(m.Host) })
	switch {
	case m.Host.IsExact():
	case m.vagueHost:
		m.Vague = "a HostRegexp that is neither a list of names nor a wildcard"
	case len(m.notHosts) > 0:
		m.Vague = "a negated host"
	}
	m.vagueHost = false
	m.notHosts = nil
	return m, !excluded || !m.Host.IsExact()
}

// splitStringPrefix splits a Traefik prefix such as /a into two matches: the Gateway API prefix, for /a and /a/b, and the remainder,
// for paths such as /ab.
func (m Match) split() []Match {
	p := m.Path
	if len(p.in) != 1 || len(p.not) > 0 || p.in[0].kind != Start || strings.HasSuffix(p.in[0].text, "/") {
		return []Match{m}
	}
	tail := m
	m.Path, tail.Path = NewPath(Element, p.in[0].text), NewPath(Tail, p.in[0].text)
	return []Match{m, tail}
}
