package compose

import (
	"cmp"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/protection"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// version is a claim together with what is derived from it alone. It is never changed once it is made.
type version struct {
	*claim.Claim
	// patterns are the regexes that only the proxy can judge.
	patterns []string
	// lookalikes are paths with special characters that the claim does not mean as regexes; those of a neighbour make them so.
	lookalikes []string
	// newest is made of Claim.Newest.
	newest *version
	// written is set for a copy whose paths have their policies. policyGuards is "" unless one of those has a check, or cannot be served.
	written      *version
	policyGuards string
	// confiners are the policies whose delegated hosts an Ingress must keep out of.
	confiners []*edgepolicy.Policy
	// noSolvers are the hosts of a route where its namespace may not answer ACME challenges.
	noSolvers []model.HostKey
}

func (v *version) asWritten() *version { return cmp.Or(v.written, v) }

// hasGuards reports whether an Ingress checks what requests contain.
func (v *version) hasGuards() bool { return v.Guards+v.policyGuards != "" }

// namedGuards adds the names of its policies to Guards.
func (v *version) namedGuards() string {
	guards := v.Guards
	for _, ref := range v.Policies {
		guards += protection.Entry(ref.String()+ref.Invalid, claim.Selects)
	}
	return guards
}

func newVersion(c *claim.Claim) *version {
	v := &version{Claim: c}
	if c.Newest != nil {
		v.newest = newVersion(c.Newest)
	}
	if c.Canary != nil { // its paths are compared with those of others, never run
		if c.Canary.Pattern != "" {
			v.patterns = []string{c.Canary.Pattern}
		}
		return v
	}
	for _, pattern := range c.Patterns {
		v.patterns = append(v.patterns, pattern.Text)
	}
	for _, pattern := range c.Unchecked {
		v.patterns = append(v.patterns, regexForms(pattern)...)
	}
	if v.hasRules() {
		for _, list := range ruleLists(c.Hosts) {
			v.patterns = append(v.patterns, rulePatterns(list.paths)...)
		}
		v.patterns = sortedUnique(v.patterns, strings.Compare)
		return v
	}
	for i := range c.Hosts {
		for j := range c.Hosts[i].Paths {
			switch p := &c.Hosts[i].Paths[j]; {
			case p.Unreadable != "" || p.Plain():
			case p.Regex:
				v.patterns = append(v.patterns, p.Value)
			default:
				v.lookalikes = append(v.lookalikes, p.Value)
			}
		}
	}
	return v
}

// objectID distinguishes an object from its successor of the same name, where there are UIDs.
type objectID struct{ kind, id string }

func (v *version) id() objectID {
	if v.Meta.UID != "" {
		return objectID{v.Kind, v.Meta.UID}
	}
	return objectID{v.Kind, v.Meta.String()}
}

func (v *version) source() model.Source {
	return model.Source{Kind: v.Kind, Namespace: v.Meta.Namespace, Name: v.Meta.Name}
}

func (v *version) hasPatterns() bool { return len(v.patterns)+len(v.lookalikes) > 0 }

func (v *version) eachPattern(visit func(string)) {
	for _, list := range [][]string{v.patterns, v.lookalikes} {
		for _, pattern := range list {
			visit(pattern)
		}
	}
}

// chooseVersion sets ours, served and closed, and gives the problems that do not depend on a host.
func (b *Builder) chooseVersion(e *entry) []problem.Problem {
	id := e.parsed.id()
	if d := b.options.Dashboard; d.refuses(b.memory.lastGood[id]) { // from before the host was reserved
		delete(b.memory.lastGood, id)
	}
	last := b.memory.lastGood[id]
	var lastClaim *claim.Claim
	if last != nil {
		lastClaim = last.Claim
	}
	var problems []problem.Problem
	e.ours, problems = b.readers[e.source].Owns(e.parsed.Claim, lastClaim)
	if d := b.options.Dashboard; e.ours && d.refuses(e.parsed) {
		e.ours, problems = false, append(problems, d.conflict(e.parsed))
	}
	newest := b.newestOf(e)
	e.served, e.newest, e.closed, e.clients, e.checks = nil, newest, "", e.parsed.Clients, ""
	b.policies.setUser(e, nil)
	if !e.ours {
		delete(b.memory.lastGood, id)
		delete(b.memory.regexes, id)
		if newest == e.parsed {
			return problems
		}
		// The edit that has a mistake also makes the object ours.
		e.served = newVersion(&claim.Claim{Kind: newest.Kind, Meta: newest.Meta, Object: newest.Object, Derived: newest.Derived})
		return slices.Concat(problems, b.attachPolicies(e), b.protect(e))
	}
	problems = append(problems, e.parsed.Problems...) // a copy: messages change below
	problems = append(problems, b.regexProblems(e.parsed)...)
	switch why := cmp.Or(e.parsed.Withheld, e.parsed.Invalid); {
	case e.parsed.Derived:
		e.served = e.parsed
	case why == "" && b.accepted(e.parsed):
		e.served = e.parsed
		b.memory.lastGood[id] = e.parsed
		b.rememberRegexes(e.parsed)
	case last != nil && last.standsInFor(e.parsed):
		e.served, e.clients = last, last.Clients.Within(e.parsed.Clients)
	default:
		if e.parsed.namedGuards()+e.parsed.Withheld != "" { // the last good version may admit whom this one keeps out
			delete(b.memory.lastGood, id)
		}
		e.served, e.closed = e.parsed, why
	}
	problems = append(problems, b.attachPolicies(e)...)
	problems = append(problems, b.protect(e)...)
	if e.closed == "" {
		e.closed = b.rulesHeldBack(e.served)
	}
	for i, p := range problems {
		invalidatesVersion := p.Reason == problem.InvalidRegex || p.Reason == problem.InvalidAnnotation && !p.Warning
		if invalidatesVersion && !e.served.Derived {
			problems[i] = p.Until(e.outcome())
		}
	}
	return problems
}

// newestOf returns the version that says what is protected.
func (b *Builder) newestOf(e *entry) *version {
	if newest := e.parsed.newest; newest != nil && !b.options.Dashboard.refuses(newest) {
		if ours, _ := b.readers[e.source].Owns(newest.Claim, nil); ours {
			return newest
		}
	}
	return e.parsed
}

// outcome says what is served while the newest version of an Ingress is invalid.
func (e *entry) outcome() problem.Outcome {
	switch {
	case e.served.Meta != e.parsed.Meta:
		return problem.LastGoodServed
	case e.served.Canary != nil:
		return problem.CanaryUnused
	case e.closed != "":
		return problem.ObjectClosed
	}
	return problem.RegexClosed
}

// accepted reports whether the proxy has accepted every regex of the version.
func (b *Builder) accepted(v *version) bool {
	for _, pattern := range v.patterns {
		if verdict, known := b.memory.verdicts[pattern]; !known || verdict != "" {
			return false
		}
	}
	return true
}
