package claim

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

// Strength ranks access control by whom it keeps out. A higher value is stronger, and a weaker check is no substitute for a stronger one.
type Strength uint8

const (
	// Unchecked means that there is no check.
	Unchecked Strength = iota
	// Limits is the strength of a rate limit, which admits every client.
	Limits
	// Bans is the strength of a deny-list, which refuses some clients or requests, but admits an unknown client.
	Bans
	// Selects is the strength of a login or an allow-list, which admits only known clients.
	Selects
)

// PolicyReferenceMark begins the words of Path.AccessFingerprint that stand for a rule's references to EdgePolicies. Whether such a policy
// has a check is not known until it is attached.
const PolicyReferenceMark = "policy:"

// Protects reports whether the claim's path p has an access check. If the object references an EdgePolicy, that always counts as a check,
// because a check may be added to the policy at any time.
func (c *Claim) Protects(p *Path) bool {
	policiesHaveChecks := p.Filters.AttachedPolicies().AccessFingerprint != ""
	return len(c.Policies) > 0 || policiesHaveChecks || c.ProtectsItself(p)
}

// ProtectsItself is like Protects, but ignores the policies of the whole object, of its Gateway and of the configuration.
func (c *Claim) ProtectsItself(p *Path) bool {
	ruleHasChecks := p.AccessFingerprint != ""
	failsClosed := p.Filters.UnenforceableReason != "" || c.FailClosedReason != ""
	restrictsClientIPs := c.IPAllowList != nil
	if ruleHasChecks || failsClosed || restrictsClientIPs {
		return true
	}
	if p.SkipsLogin() {
		// The object has a login, but this path is exempt from it. So the path is protected only if there is another check.
		applies := func(check model.Filter) bool { return !p.isExemptFrom(check) }
		return c.IngressTLS.ClientCertificates != nil || slices.ContainsFunc(p.Filters.Checks, applies)
	}
	return c.AccessFingerprint != ""
}

// SkipsLogin reports whether the path is exempt from the login of its Ingress. The setting noAuthLocations lists such paths, by default the
// path for ACME challenges.
func (p *Path) SkipsLogin() bool { return slices.ContainsFunc(p.Filters.Checks, p.isExemptFrom) }

func (p *Path) isExemptFrom(check model.Filter) bool {
	e, canExempt := check.(Exempter)
	return canExempt && e.Exempts(p)
}

// Exempter is a check that leaves some paths of its object open.
type Exempter interface {
	Exempts(*Path) bool
}

func (c *Claim) ProtectsAny() bool {
	return slices.ContainsFunc(c.Hosts, func(h Host) bool {
		if len(h.Policies) > 0 {
			return true
		}
		if h.Fallback != nil && c.Protects(h.Fallback) {
			return true
		}
		return slices.ContainsFunc(h.Paths, func(p Path) bool { return c.Protects(&p) })
	})
}

// MatchKey is a comparable form of a path's match conditions.
type MatchKey struct {
	value, when        string // when holds the conditions on the method, headers and query
	exact, regex, grpc bool
	tier               model.Tier
}

// MatchKeyOf returns a key that identifies a match across versions of the object.
//
// Adding an annotation such as use-regex to an Ingress turns all its paths into regexes. A path without special characters, such as /admin,
// must still count as the same path afterwards, so its key ignores that it is a regex. A Gateway API route marks each regex explicitly, and
// needs no such exception.
func (c *Claim) MatchKeyOf(p *Path) MatchKey {
	key := MatchKey{value: p.Value, when: p.When.String(), exact: p.Exact, grpc: p.GRPC, tier: p.Tier}
	if p.Regex {
		key.regex = c.IsGatewayAPI || !p.HasOnlyPlainCharacters()
	}
	if !key.exact && !key.regex {
		key.value = strings.TrimRight(p.Value, "/") // the prefixes /a and /a/ are the same match
	}
	return key
}

func (c *Claim) ByMatch(paths []Path) map[MatchKey]*Path {
	index := make(map[MatchKey]*Path, len(paths))
	for i := range slices.Backward(paths) { // backwards, so that the first path overwrites later ones
		index[c.MatchKeyOf(&paths[i])] = &paths[i]
	}
	return index
}

func (c *Claim) WhyNoClientIP() string {
	return "access depends on the client IP, but the trusted proxies in the ConfigMap of class " + c.ListedClass + " are not in force; " +
		"have the administrator write them into headgate.yaml, as the problem SharedSetting of that ConfigMap says"
}
