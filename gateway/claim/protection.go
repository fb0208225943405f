package claim

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

// Strength ranks access control by whom it keeps out. A weaker check is no substitute for a stronger one.
type Strength uint8

const (
	// Unchecked means that there is no check.
	Unchecked Strength = iota
	// Limits admits every client, as a rate limit does.
	Limits
	// Bans admits an unknown client, and refuses some clients or requests, as a deny-list does.
	Bans
	// Selects admits only known clients, as a login or an allow-list does.
	Selects
)

// Protects reports whether the path p has an access check. c is the translated form of the path's object, such as an Ingress.
// Any reference to an EdgePolicy counts as a check, because a check may be added to that policy at any time.
//
// Each field named AccessFingerprint is a text that identifies a set of access checks. It is empty if there are no checks.
func (c *Claim) Protects(p *Path) bool {
	policiesHaveChecks := p.Filters.AttachedPolicies().AccessFingerprint != ""
	return len(c.Policies) > 0 || policiesHaveChecks || c.ProtectsItself(p)
}

// ProtectsItself is like Protects, but ignores the policies of the whole object, of its Gateway and of the configuration.
func (c *Claim) ProtectsItself(p *Path) bool {
	ruleHasChecks := p.AccessFingerprint != ""
	// UnenforceableReason is set if the path's access control cannot be enforced, and FailClosedReason if that of the whole object cannot.
	failsClosed := p.Filters.UnenforceableReason != "" || c.FailClosedReason != ""
	restrictsClientIPs := c.IPAllowList != nil
	if ruleHasChecks || failsClosed || restrictsClientIPs {
		return true
	}
	if !p.SkipsLogin() {
		return c.AccessFingerprint != "" // The usual case: the checks of the object apply to all its paths.
	}
	// The path is exempt from the login, so only client certificates or another check can still protect it.
	applies := func(check model.Filter) bool { return !p.isExemptFrom(check) }
	return c.IngressTLS.ClientCertificates != nil || slices.ContainsFunc(p.Filters.Checks, applies)
}

// SkipsLogin reports whether the path is exempt from the login of its object, as the path for ACME challenges is by default.
func (p *Path) SkipsLogin() bool { return slices.ContainsFunc(p.Filters.Checks, p.isExemptFrom) }

func (p *Path) isExemptFrom(check model.Filter) bool {
	e, canExempt := check.(Exempter)
	return canExempt && e.Exempts(p)
}

// Exempter is a check that leaves some paths of its object open.
type Exempter interface {
	Exempts(*Path) bool
}

// ProtectsAny reports whether the claim asks for any check.
func (c *Claim) ProtectsAny() bool {
	return slices.ContainsFunc(c.Hosts, func(h Host) bool {
		if len(h.Policies) > 0 {
			return true
		}
		if h.Fallback != nil && c.Protects(h.Fallback) { // the fallback serves the requests that match no path
			return true
		}
		return slices.ContainsFunc(h.Paths, func(p Path) bool { return c.Protects(&p) })
	})
}

// MatchKey is a comparable form of a path's match conditions.
type MatchKey struct {
	value, when        string // when holds the conditions on the method, headers and query
	exact, regex, grpc bool
}

// MatchKeyOf returns a key that identifies a match across versions of the object.
//
// On an Ingress, an annotation can turn all paths into regexes. A path without regex metacharacters, such as /admin, keeps its key in that
// case, so that it still counts as the same path.
func (c *Claim) MatchKeyOf(p *Path) MatchKey {
	key := MatchKey{value: p.Value, when: p.When.String(), exact: p.Exact, grpc: p.GRPC}
	if p.Regex {
		isGatewayAPIRoute := c.DependsOnOtherObjects // Such a route depends on its Gateway.
		key.regex = isGatewayAPIRoute || !p.HasOnlyPlainCharacters()
	}
	if !key.exact && !key.regex {
		key.value = strings.TrimRight(p.Value, "/") // the prefixes /a and /a/ are the same match
	}
	return key
}

// ByMatch indexes paths by their MatchKey. If several paths have the same key, the first wins.
func (c *Claim) ByMatch(paths []Path) map[MatchKey]*Path {
	index := make(map[MatchKey]*Path, len(paths))
	for i := range slices.Backward(paths) { // backwards, so that the first path overwrites later ones
		index[c.MatchKeyOf(&paths[i])] = &paths[i]
	}
	return index
}

// WhyNoClientIP returns the error message for an object whose client IP checks fail closed. That happens if the ConfigMap of its
// Ingress class lists trusted proxies that headgate does not apply, so that headgate would see a proxy's IP instead of the client's.
func (c *Claim) WhyNoClientIP() string {
	return "access depends on the client IP, but the trusted proxies in the ConfigMap of class " + c.ListedClass + " are not in force; " +
		"have the administrator write them into headgate.yaml, as the problem SharedSetting of that ConfigMap says"
}
