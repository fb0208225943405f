package rule

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// Match is a set of requests that one match of Gateway API can describe. The zero value holds all.
type Match struct {
	Host           Host
	Path           Path
	Method         string
	Headers, Query []Condition
	// Clients is the address or network that ClientIP asks for, and Refused those that it excludes. The methods of Match ignore both.
	Clients string
	Refused []string
	// Vague names a matcher that was left out, so that the set is too large.
	Vague string

	// NotMethod is set if Method stands for a negated one. The methods that Gateway API lacks, such as PROPFIND, are then in no match.
	NotMethod bool

	// These two are settled when the host is known.
	vagueHost bool
	notHosts  []Host
}

// Condition is one on a header or a parameter of the query.
type Condition struct {
	Name, Value string
	Regex       bool
}

// Host is a name, a wildcard, or "" for all.
type Host struct {
	Name string
	// test, if there is one, is what Traefik asks of a name.
	test *regexp.Regexp
}

// IsExact reports whether it is a single name.
func (h Host) IsExact() bool { return h.Name != "" && h.Name[0] != '*' }

// Includes reports whether Gateway API gives h the requests for another name or wildcard.
func (h Host) Includes(name string) bool {
	return h.Name == name || !h.IsExact() && strings.HasSuffix(name, strings.TrimPrefix(h.Name, "*"))
}

// IsWider reports whether it is a wildcard that Gateway API gives more names than Traefik does.
func (h Host) IsWider() bool {
	return strings.HasPrefix(h.Name, "*") && !h.takes(Host{Name: "a-1.b" + h.Name[1:]})
}

// takes is what Traefik says to the same question.
func (h Host) takes(other Host) bool {
	if h.test != nil && other.IsExact() {
		return h.test.MatchString(other.Name)
	}
	return h.Includes(other.Name)
}

func (h Host) meet(other Host) (Host, bool) {
	switch {
	case h.Name == other.Name:
		return Host{h.Name, cmp.Or(h.test, other.test)}, true
	case h.takes(other) && (other.IsExact() || !h.IsExact()):
		return other, true
	}
	return h, other.takes(h)
}

// Meet returns the requests that are in both sets. It reports false if it knows that there are none.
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

// meetConditions leaves one condition for each name, as Gateway API demands.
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

// Covers reports whether m gets all requests of other, in Traefik and in Gateway API. It errs on the side of false.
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

// complement negates the match of a single matcher.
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

// split makes a prefix of Gateway API and its tail of a prefix of Traefik.
func (m Match) split() []Match {
	p := m.Path
	if len(p.in) != 1 || len(p.not) > 0 || p.in[0].kind != Start || strings.HasSuffix(p.in[0].text, "/") {
		return []Match{m}
	}
	tail := m
	m.Path, tail.Path = NewPath(Element, p.in[0].text), NewPath(Tail, p.in[0].text)
	return []Match{m, tail}
}
