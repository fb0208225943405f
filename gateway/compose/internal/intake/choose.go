package intake

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/fairshare"
	"headgate/gateway/problem"
)

// chooseVersion decides whether an object is meant for this gateway (Entry.Ours), which version is served (Served), and whether its
// paths must return 503 (Closed). It returns the object's problems, except for those that are found when its hosts are built.
func (st *Stage) chooseVersion(e *core.Entry) []problem.Problem {
	id := e.Parsed.ID()
	if d := st.Options.Dashboard; d.Refuses(st.lastGood[id]) { // The version predates the reservation of the dashboard's hostname.
		delete(st.lastGood, id)
	}
	last := st.lastGood[id]
	var lastClaim *claim.Claim
	if last != nil {
		lastClaim = last.Claim
	}
	var problems []problem.Problem
	e.Ours, problems = st.readers[e.Source].Owns(e.Parsed.Claim, lastClaim)
	if d := st.Options.Dashboard; e.Ours && d.Refuses(e.Parsed) {
		e.Ours = false
		problems = append(problems, d.Conflict(e.Parsed))
	}
	newest := st.newestOf(e)
	e.Served = nil
	e.Newest = newest
	e.Closed = ""
	e.Clients = e.Parsed.Clients
	e.Checks = ""
	st.policies.SetUser(e, nil)
	if !e.Ours {
		delete(st.lastGood, id)
		delete(st.lastRegexes, id)
		if newest == e.Parsed {
			return problems
		}
		// An invalid edit moves the object to this gateway. Serve an empty version, so that its protected paths can fail closed.
		e.Served = versions.New(&claim.Claim{Kind: newest.Kind, Meta: newest.Meta, Object: newest.Object, Derived: newest.Derived})
		return slices.Concat(problems, st.policies.Attach(e), st.protect(e))
	}
	problems = append(problems, e.Parsed.Problems...) // Copy them, because the loop below changes their messages.
	problems = append(problems, st.regexProblems(e.Parsed)...)
	st.pickServed(e, last)
	problems = append(problems, st.policies.Attach(e)...)
	problems = append(problems, st.protect(e)...)
	if e.Closed == "" {
		e.Closed = st.rulesHeldBack(e.Served)
	}
	for i, p := range problems {
		invalidatesVersion := p.Reason == problem.InvalidRegex || p.Reason == problem.InvalidAnnotation && !p.Warning
		if invalidatesVersion && !e.Served.Derived {
			problems[i] = p.Until(e.Outcome())
		}
	}
	return problems
}

// pickServed serves the newest version if it is valid. Otherwise it falls back to the last good version. If there is none, or if it
// would admit clients that the newest version rejects, the object fails closed.
func (st *Stage) pickServed(e *core.Entry, last *versions.Version) {
	id := e.Parsed.ID()
	switch why := cmp.Or(e.Parsed.Withheld, e.Parsed.Invalid); {
	case e.Parsed.Derived: // The Gateway API translator handles last good rules itself.
		e.Served = e.Parsed
	case why == "" && st.RegexesAccepted(e.Parsed):
		e.Served = e.Parsed
		st.lastGood[id] = e.Parsed
		st.rememberRegexes(e.Parsed)
	case last != nil && last.StandsInFor(e.Parsed):
		e.Served = last
		e.Clients = last.Clients.Within(e.Parsed.Clients)
	default:
		if e.Parsed.NamedGuards()+e.Parsed.Withheld != "" { // The last good version may admit clients that this one rejects.
			delete(st.lastGood, id)
		}
		e.Served = e.Parsed
		e.Closed = why
	}
}

// newestOf returns the version whose access control counts. If the newest manifest has a mistake, that is the part that could be read.
func (st *Stage) newestOf(e *core.Entry) *versions.Version {
	if newest := e.Parsed.NewestVersion; newest != nil && !st.Options.Dashboard.Refuses(newest) {
		if ours, _ := st.readers[e.Source].Owns(newest.Claim, nil); ours {
			return newest
		}
	}
	return e.Parsed
}

// ChooseVersions decides for each changed object whether it is meant for this gateway, and which version to serve. It marks the
// hosts that the object enters or leaves.
func (st *Stage) ChooseVersions() {
	in := &st.Inputs
	for e := range in.Unsettled {
		in.Unlink(e)
		wasOurs := e.Ours
		problems := st.chooseVersion(e)
		st.AllProblems.Set("claim", e.Parsed.Key().String(), problems)
		in.CountSize(e, core.SizeOf(e.Served))
		in.CountProtected(e, st.protectedServices(e))
		in.CountTrusted(e, st.policies.TrustedHeaders(e))
		e.KeepShare()
		if e.Size.Served == 0 {
			st.giveShare(e, fairshare.Served)
		}
		if e.Ours != wasOurs {
			in.Served.Set(e.Parsed.Key(), e.Ours)
		}
		if e.Ours {
			in.ListedClasses.Set(e.Parsed.Key(), e.Parsed.ListedClass)
		} else {
			in.ListedClasses.Set(e.Parsed.Key(), "")
		}
		if shadowed := e.Ours && e.Parsed.Shadow; shadowed != e.Shadowed {
			e.Shadowed = shadowed
			in.Shadowed.Set(e.Parsed.Key(), shadowed)
		}
		in.Link(e)
		in.Classify(e)
	}
	collection.Reset(&in.Unsettled)
}
