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

// This file decides which version of each object the gateway serves. The core.Entry of an object refers to three versions, which
// are usually the same:
//
//   - Parsed is the current version, as the snapshot has it. It may be invalid.
//   - Served is the version that handles requests.
//   - Newest is the version whose access control must hold. It differs from Parsed only if there is a draft: a later edit of the
//     manifest that could be read only in part.
//
// For example, an edit adds an invalid timeout to an Ingress. Parsed is then the edited Ingress, and Served stays the last good
// version. If the edit also adds a login, the last good version would bypass it, so the Ingress fails closed: its paths return 503.
//
// A version's Claim is its content: the hosts and paths that it asks for. entry.ClosedReason says why the object fails closed, or is "".
// After the choice, policies.Attach applies the object's EdgePolicies, and enforceNewestProtection makes the paths fail closed that
// the Newest version protects and the Served version does not.

// chooseVersion decides whether an object is meant for this gateway, which version is served, and whether it fails closed. It stores
// the results in entry, and returns the object's problems, except for those that are found when its hosts are built.
func (st *Stage) chooseVersion(entry *core.Entry) []problem.Problem {
	id := entry.Parsed.ID()
	// One hostname can be reserved for headgate's dashboard. Drop a last good version that used it before it was reserved.
	dashboard := st.Options.Dashboard
	if dashboard.ConflictsWith(st.lastGood[id]) {
		delete(st.lastGood, id)
	}
	lastGood := st.lastGood[id]
	var lastGoodContents *claim.Claim
	if lastGood != nil {
		lastGoodContents = lastGood.Claim
	}
	// Ask the reader of this kind whether the object is ours, for example by its class.
	var problems []problem.Problem
	entry.Ours, problems = st.readers[entry.Source].Owns(entry.Parsed.Claim, lastGoodContents)
	if entry.Ours && dashboard.ConflictsWith(entry.Parsed) {
		entry.Ours = false
		problems = append(problems, dashboard.Conflict(entry.Parsed))
	}
	// Reset the results of the previous evaluation, including the IP allow-list and the fingerprint of the access checks.
	newest := st.draftOrCurrent(entry)
	entry.Served = nil
	entry.Newest = newest
	entry.ClosedReason = ""
	entry.AllowedClients = entry.Parsed.IPAllowList
	entry.Checks = ""
	st.policies.SetUsedPolicies(entry, nil)
	if !entry.Ours {
		delete(st.lastGood, id)
		delete(st.lastVersionWithValidRegexes, id)
		hasDraft := newest != entry.Parsed
		if !hasDraft {
			return problems
		}
		// The draft moves the object to this gateway. Serve an empty version, so that the draft's protected paths can fail closed.
		entry.Served = versions.New(&claim.Claim{Kind: newest.Kind, Meta: newest.Meta, Object: newest.Object, Derived: newest.Derived})
		policyProblems := st.policies.Attach(entry)
		protectionProblems := st.enforceNewestProtection(entry)
		return slices.Concat(problems, policyProblems, protectionProblems)
	}
	problems = append(problems, entry.Parsed.Problems...) // Copy them, because the loop below changes their messages.
	problems = append(problems, st.regexProblems(entry.Parsed)...)
	st.pickServed(entry, lastGood)
	problems = append(problems, st.policies.Attach(entry)...)
	problems = append(problems, st.enforceNewestProtection(entry)...)
	if entry.ClosedReason == "" {
		entry.ClosedReason = st.annotationRegexError(entry.Served)
	}
	isGatewayAPIObject := entry.Served.Derived
	if isGatewayAPIObject {
		return problems
	}
	// Append to each error of an Ingress what happens until it is fixed, for example that the last good version is served.
	for i, p := range problems {
		isAnnotationError := p.Reason == problem.InvalidAnnotation && !p.Warning
		if isAnnotationError || p.Reason == problem.InvalidRegex {
			consequence := entry.Outcome()
			problems[i] = p.WithOutcome(consequence)
		}
	}
	return problems
}

// pickServed serves the current version if it is valid. Otherwise it falls back to the last good version. If there is none, or if it
// would admit clients that the current version rejects, the object fails closed.
func (st *Stage) pickServed(entry *core.Entry, lastGood *versions.Version) {
	id := entry.Parsed.ID()
	accessControlError := entry.Parsed.FailClosedReason
	whyInvalid := cmp.Or(accessControlError, entry.Parsed.InvalidReason)
	switch {
	case entry.Parsed.Derived: // The Gateway API translator handles last good rules itself.
		entry.Served = entry.Parsed
	case whyInvalid == "" && st.RegexesAccepted(entry.Parsed):
		entry.Served = entry.Parsed
		st.lastGood[id] = entry.Parsed
		st.rememberRegexes(entry.Parsed)
	case lastGood != nil && lastGood.CanStandInFor(entry.Parsed): // It admits no request that the current version would reject.
		entry.Served = lastGood
		entry.AllowedClients = lastGood.IPAllowList.Intersect(entry.Parsed.IPAllowList) // A client must be on both IP allow-lists.
	default:
		asksForAccessControl := entry.Parsed.ChecksFingerprint() != "" || accessControlError != ""
		if asksForAccessControl {
			// Forget the last good version, which may admit clients that the current version rejects.
			delete(st.lastGood, id)
		}
		entry.Served = entry.Parsed
		entry.ClosedReason = whyInvalid
	}
}

// draftOrCurrent returns the object's draft if it has one that is meant for this gateway, and otherwise the current version.
func (st *Stage) draftOrCurrent(entry *core.Entry) *versions.Version {
	draft := entry.Parsed.NewestVersion
	if draft == nil || st.Options.Dashboard.ConflictsWith(draft) {
		return entry.Parsed
	}
	if ours, _ := st.readers[entry.Source].Owns(draft.Claim, nil); ours { // nil: judge it without a last good version
		return draft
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
		// An object that exceeds its memory quota fails closed. chooseVersion has reset that, so apply it again.
		entry.ReapplyQuota()
		needsNoMemory := entry.Size.Served == 0
		if needsNoMemory {
			const withinQuota = fairshare.Served
			st.applyQuotaDecision(entry, withinQuota)
		}
		// Update the lists that tell the daemon whose status to write. A shadowed object is served, but another controller still owns it.
		if entry.Ours != wasOurs {
			in.Served.Set(entry.Parsed.Key(), entry.Ours)
		}
		// ListedClass is the Ingress's class if headgate.yaml lists that class. Setting "" removes the object from the list.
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
		in.UpdateVersionIndexes(entry)
	}
	collection.Reset(&in.DirtyEntries)
}
