package core

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// A check is a piece of access control, such as a login or an IP allow-list. To compare the protection of two routes, their checks are
// summarized as a string: equal strings mean equal checks, and "" means none.
//
// A parsed object (versions.Version) describes its checks in these fields:
//   - Clients: its IP allow-list or deny-list, or nil
//   - Guards: the joined fingerprints of all its other checks
//   - DenyRulesFingerprint: the part of Guards that only rejects some paths, methods or user agents
//   - FailClosedReason: why its access control cannot be enforced, or ""
//
// The "common" checks are the global ones from the configuration, which can differ between ingress classes.

// ChecksOfObject returns the summary of the checks that apply to all paths of an object.
func (st *State) ChecksOfObject(v *versions.Version) string {
	checks := fingerprintChecks(v.AccessFingerprint, v.FailClosedReason, v.IPAllowList)
	if checks == "" || checks == st.CommonChecksIn(v.Class) {
		return checks
	}
	checks = v.Meta.Namespace + "/" + checks // The same Secret name means different credentials in another namespace.
	if st.hasOnlyBans(v) {
		return protection.Entry(checks, claim.Bans) // Mark the checks as weak, because they only deny some clients.
	}
	return checks
}

// hasOnlyBans reports whether an object adds only deny rules to the global checks, such as an IP deny-list. Those are weaker than
// checks that admit only selected clients.
func (st *State) hasOnlyBans(v *versions.Version) bool {
	common := st.commonAccessIn(v.Class).restrictions
	// A ban is an IP deny-list, or a rule that refuses some paths, methods or user agents (DenyRulesFingerprint).
	hasBan := v.OnlyDenyList || v.DenyRulesFingerprint != ""
	hasUnenforceableCheck := v.FailClosedReason != ""
	if !hasBan || hasUnenforceableCheck {
		return false
	}
	// The object may have no IP allow-list other than the global one.
	if v.IPAllowList != nil && !v.OnlyDenyList {
		if common.IPAllowList == nil || v.IPAllowList.ID != common.IPAllowList.ID {
			return false
		}
	}
	// Without the bans, only the global checks may be left.
	otherChecks := strings.Replace(v.AccessFingerprint, v.DenyRulesFingerprint, "", 1)
	return otherChecks == "" || otherChecks == common.ChecksFingerprint || v.AccessFingerprint == common.ChecksFingerprint
}

// fingerprintChecks hashes all access control of an object. It returns "" if there is none.
func fingerprintChecks(checks, unenforceableChecks string, ipList *model.IPAllowList) string {
	if checks == "" && unenforceableChecks == "" && ipList == nil {
		return ""
	}
	ipListID := ""
	if ipList != nil {
		ipListID = string(ipList.ID)
	}
	return HashOfTexts(checks, unenforceableChecks, ipListID)
}

// ChecksOfPath returns the string for all checks of a path (model.Route.Checks). Policies are identified by their full names, so they
// compare as equal across namespaces and kinds of objects.
func (st *State) ChecksOfPath(e *Entry, p *claim.Path) string {
	return p.Filters.AttachedPolicies().AccessFingerprint + st.checksWithoutPolicies(e, p)
}

// checksWithoutPolicies returns the checks of a path that do not come from policies. The checks of an Ingress apply to the whole
// object, whereas each rule of a Gateway API route has its own.
func (st *State) checksWithoutPolicies(e *Entry, p *claim.Path) string {
	isIngress := !e.Served.Derived // a Gateway API route is "derived", because it also depends on its Gateway
	if isIngress {
		// The path gets the summary for its whole Ingress (e.Checks) if it is invalid, has access control, or is subject to an IP list.
		if p.UnservableReason != "" || e.Served.ProtectsItself(p) || e.AllowedClients != nil {
			return e.Checks
		}
		return ""
	}
	// Combine the fingerprint of the rule's own checks with the description of any checks that cannot be enforced.
	ruleChecks := p.AccessFingerprint + p.Filters.UnenforceableReason
	if ruleChecks == "" { // The rule has only the global checks.
		return st.CommonChecks
	}
	return e.Served.Meta.Namespace + "/" + ruleChecks
}

// GuardsStringPrefix reports whether the gateway that headgate replaces applied a route's checks to more paths than the route matches
// in headgate. For example, Traefik's prefix /admin also protects /admin.php.
func (st *State) GuardsStringPrefix(r *model.Route) bool {
	// This matters only with the setting followOldGateway, and only for a prefix whose checks are stronger than a rate limit.
	if !st.Options.Mappings.Following || r.Match.Path.Type != model.PathPrefix || protection.StrengthOf(r.Checks) <= claim.Limits {
		return false
	}
	e := st.Inputs.Entries[versions.KeyOfSource(r.Source)]
	if e == nil || !e.Parsed.StringPrefixes { // The object was not written for such a gateway.
		return false
	}
	withoutSlash := strings.TrimRight(r.Match.Path.Value, "/") // a prefix that is written as /admin/ does not match /admin.php
	return slices.ContainsFunc(e.Parsed.Hosts, func(h claim.Host) bool {
		return slices.ContainsFunc(h.Paths, func(p claim.Path) bool { return p.Value == withoutSlash })
	})
}

// HashOfTexts returns the first 128 bits of a SHA-256 in hexadecimal.
func HashOfTexts(texts ...string) string {
	return filter.Hash(fmt.Appendf(nil, "%q", texts))
}

// CountProtected records which Services are behind the protected paths of an object, replacing its previous list. A rejected request
// must not reach such a Service as a request for a custom error page.
func (in *Inputs) CountProtected(e *Entry, services []snapshot.Key) {
	// Mark a Service as changed when it gains its first protected route or loses its last one.
	for _, key := range services {
		in.ProtectedServices[key]++
		if in.ProtectedServices[key] == 1 {
			in.DirtyServices[key] = struct{}{}
		}
	}
	for _, key := range e.Protected {
		in.ProtectedServices[key]--
		if in.ProtectedServices[key] == 0 {
			delete(in.ProtectedServices, key)
			in.DirtyServices[key] = struct{}{}
		}
	}
	e.Protected = services
}

// IdentityHeader is a request header that a check fills in for the backend, such as the name of the user who has logged in.
type IdentityHeader struct {
	Name string // in lower case
	// Source identifies the policy or the authentication server that provides the value.
	Source string
}

// TrustedHeader says that a route sends an identity header to a Service, which is therefore assumed to trust it.
type TrustedHeader struct {
	Service snapshot.Key
	IdentityHeader
}

// CountTrusted records which identity headers an object sends to which Services, replacing its previous entries in Inputs.TrustedHeaders.
func (in *Inputs) CountTrusted(e *Entry, headers map[TrustedHeader]struct{}) {
	for t := range headers {
		if in.TrustedHeaders[t.Service] == nil {
			collection.Store(&in.TrustedHeaders, t.Service, map[IdentityHeader]int{})
		}
		in.TrustedHeaders[t.Service][t.IdentityHeader]++
		// Rebuild the routes that depend on the headers that the Service trusts. They watch a special key in DirtyServices.
		in.DirtyServices[KeyOfTrust(t.Service)] = struct{}{}
	}
	// Subtract the object's previous headers.
	for t := range e.trusted {
		counts := in.TrustedHeaders[t.Service]
		counts[t.IdentityHeader]--
		if counts[t.IdentityHeader] == 0 {
			delete(counts, t.IdentityHeader)
		}
		if len(counts) == 0 {
			delete(in.TrustedHeaders, t.Service)
		}
		in.DirtyServices[KeyOfTrust(t.Service)] = struct{}{}
	}
	e.trusted = headers
}
