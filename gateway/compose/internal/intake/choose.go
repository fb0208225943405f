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
func (st *Stage) chooseVersion(entry *core.Entry) []problem.Problem {
	id := entry.Parsed.ID()
	// One hostname can be reserved for headgate's dashboard. Drop a last good version that used it before it was reserved.
	if dashboard := st.Options.Dashboard; dashboard.Refuses(st.lastGood[id]) {
		delete(st.lastGood, id)
	}
	lastGood := st.lastGood[id]
	var lastClaim *claim.Claim
	if lastGood != nil {
		lastClaim = lastGood.Claim
	}
	// Ask the reader of this kind whether the object is ours, for example by its class.
	var problems []problem.Problem
	entry.Ours, problems = st.readers[entry.Source].Owns(entry.Parsed.Claim, lastClaim)
	if dashboard := st.Options.Dashboard; entry.Ours && dashboard.Refuses(entry.Parsed) {
		entry.Ours = false
		problems = append(problems, dashboard.Conflict(entry.Parsed))
	}
	// Reset the results of the previous evaluation. Clients is the IP allow-list, and Checks identifies all access control.
	newest := st.newestOf(entry)
	entry.Served = nil
	entry.Newest = newest
	entry.Closed = ""
	entry.Clients = entry.Parsed.Clients
	entry.Checks = ""
	st.policies.SetUsedPolicies(entry, nil)
	if !entry.Ours {
		delete(st.lastGood, id)
		delete(st.lastRegexes, id)
		if newest == entry.Parsed {
			return problems
		}
		// An invalid edit moves the object to this gateway. Serve an empty version, so that its protected paths can fail closed.
		entry.Served = versions.New(&claim.Claim{Kind: newest.Kind, Meta: newest.Meta, Object: newest.Object, Derived: newest.Derived})
		return slices.Concat(problems, st.policies.Attach(entry), st.enforceNewestProtection(entry))
	}
	problems = append(problems, entry.Parsed.Problems...) // Copy them, because the loop below changes their messages.
	problems = append(problems, st.regexProblems(entry.Parsed)...)
	st.pickServed(entry, lastGood)
	problems = append(problems, st.policies.Attach(entry)...)
	problems = append(problems, st.enforceNewestProtection(entry)...)
	if entry.Closed == "" {
		entry.Closed = st.annotationRegexError(entry.Served)
	}
	// Tell the author of an invalid Ingress what is served until it is fixed. Gateway API objects (Derived) are left alone.
	for i, p := range problems {
		invalidatesVersion := p.Reason == problem.InvalidRegex || p.Reason == problem.InvalidAnnotation && !p.Warning
		if invalidatesVersion && !entry.Served.Derived {
			problems[i] = p.Until(entry.Outcome())
		}
	}
	return problems
}

// pickServed serves the newest version if it is valid. Otherwise it falls back to the last good version. If there is none, or if it
// would admit clients that the newest version rejects, the object fails closed.
func (st *Stage) pickServed(entry *core.Entry, lastGood *versions.Version) {
	id := entry.Parsed.ID()
	// Withheld says why the object's access control cannot be enforced, and Invalid describes any other error.
	switch why := cmp.Or(entry.Parsed.Withheld, entry.Parsed.Invalid); {
	case entry.Parsed.Derived: // The Gateway API translator handles last good rules itself.
		entry.Served = entry.Parsed
	case why == "" && st.RegexesAccepted(entry.Parsed):
		entry.Served = entry.Parsed
		st.lastGood[id] = entry.Parsed
		st.rememberRegexes(entry.Parsed)
	case lastGood != nil && lastGood.StandsInFor(entry.Parsed):
		entry.Served = lastGood
		entry.Clients = lastGood.Clients.Intersect(entry.Parsed.Clients) // A client must be on both IP allow-lists.
	default:
		// If the new version asks for access control, forget the last good version, which may admit clients that this one rejects.
		if entry.Parsed.NamedGuards()+entry.Parsed.Withheld != "" {
			delete(st.lastGood, id)
		}
		entry.Served = entry.Parsed
		entry.Closed = why
	}
}

// newestOf returns the version whose access control counts. If the newest manifest has a mistake, that is the part that could be read.
func (st *Stage) newestOf(entry *core.Entry) *versions.Version {
	if newest := entry.Parsed.NewestVersion; newest != nil && !st.Options.Dashboard.Refuses(newest) {
		if ours, _ := st.readers[entry.Source].Owns(newest.Claim, nil); ours {
			return newest
		}
	}
	return entry.Parsed
}

// ChooseVersions decides for each changed object whether it is meant for this gateway, and which version to serve. It marks the
// hosts that the object enters or leaves.
func (st *Stage) ChooseVersions() {
	in := &st.Inputs
	for entry := range in.DirtyEntries {
		in.Unlink(entry) // Take the object out of the indexes while its version changes.
		wasOurs := entry.Ours
		problems := st.chooseVersion(entry)
		st.AllProblems.Set("claim", entry.Parsed.Key().String(), problems)
		// Update the totals that other objects depend on: proxy memory, Services behind access control, and identity headers.
		in.CountSize(entry, core.SizeOf(entry.Served))
		in.CountProtected(entry, st.protectedServices(entry))
		in.CountTrusted(entry, st.policies.TrustedHeaders(entry))
		entry.ReapplyQuota()
		if entry.Size.Served == 0 { // An object that needs no memory cannot exceed a quota.
			st.applyQuotaDecision(entry, fairshare.Served)
		}
		// Update the lists that tell the daemon whose status to write. A shadowed object is served, but another controller still owns it.
		if entry.Ours != wasOurs {
			in.Served.Set(entry.Parsed.Key(), entry.Ours)
		}
		if entry.Ours {
			in.ListedClasses.Set(entry.Parsed.Key(), entry.Parsed.ListedClass)
		} else {
			in.ListedClasses.Set(entry.Parsed.Key(), "")
		}
		if shadowed := entry.Ours && entry.Parsed.Shadow; shadowed != entry.Shadowed {
			entry.Shadowed = shadowed
			in.Shadowed.Set(entry.Parsed.Key(), shadowed)
		}
		in.Link(entry)
		in.Classify(entry)
	}
	collection.Reset(&in.DirtyEntries)
}
