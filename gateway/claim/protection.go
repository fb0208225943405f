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

// Protects reports whether a path has an access check. The Claim is the routing that one object, such as an Ingress, requests.
// Any reference to a policy counts, because its content can change. Each field named Guards is a fingerprint of access checks,
// and is empty if there are none.
func (c *Claim) Protects(p *Path) bool {
	return len(c.Policies) > 0 || p.Filters.AttachedPolicies().Guards != "" || c.ProtectsItself(p)
}

// ProtectsItself is like Protects, but ignores the policies of the whole object, of its Gateway and of the configuration.
func (c *Claim) ProtectsItself(p *Path) bool {
	f := p.Filters
	applies := func(check model.Filter) bool { return !p.isExemptFrom(check) }
	switch {
	case p.Guards != "" || f.UnenforceableReason != "" || c.Withheld != "" || c.Clients != nil:
		// The rule has its own checks, or the path or object fails closed because its checks cannot be enforced, or the object has an
		// IP allow-list (Clients).
		return true
	case !p.SkipsLogin():
		return c.Guards != ""
	}
	// The path is exempt from the login, so only client certificates or another check can still protect it.
	return c.Listener.ClientCertificates != nil || slices.ContainsFunc(f.Checks, applies)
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
		return len(h.Policies) > 0 || h.Fallback != nil && c.Protects(h.Fallback) ||
			slices.ContainsFunc(h.Paths, func(p Path) bool { return c.Protects(&p) })
	})
}

// MatchKey is a comparable form of a path's match conditions.
type MatchKey struct {
	value, when        string // when holds the conditions on the method, headers and query
	exact, regex, grpc bool
}

// KeyOf identifies a match across versions of the object. On an Ingress, a path without regex metacharacters keeps its key
// even if an annotation turns it into a regex.
func (c *Claim) KeyOf(p *Path) MatchKey {
	// Derived is set for Gateway API routes, whose regexes always count as such. Plain means "without metacharacters".
	key := MatchKey{p.Value, p.When.String(), p.Exact, p.Regex && (c.Derived || !p.Plain()), p.GRPC}
	if !key.exact && !key.regex {
		key.value = strings.TrimRight(p.Value, "/")
	}
	return key
}

// ByMatch indexes paths by their MatchKey. If several paths have the same key, the first wins.
func (c *Claim) ByMatch(paths []Path) map[MatchKey]*Path {
	index := make(map[MatchKey]*Path, len(paths))
	for i := range slices.Backward(paths) { // backwards, so that the first path overwrites later ones
		index[c.KeyOf(&paths[i])] = &paths[i]
	}
	return index
}

// WhyNoClientIP explains why checks of the client IP fail closed for an object whose Ingress class has trusted proxies that
// headgate does not apply (LosesClientIP).
func (c *Claim) WhyNoClientIP() string {
	return "access depends on the client IP, but the trusted proxies in the ConfigMap of class " + c.ListedClass + " are not in force; " +
		"have the administrator write them into headgate.yaml, as the problem SharedSetting of that ConfigMap says"
}
