package framework

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/overlap"
)

// headgate signs a session's token for one route object and one cookie name, and always sets the cookie with Path=/. So the rules of one
// object share a session if they name the same cookie. Any other two rules of a host overwrite each other's sessions if they do.

// Session describes the old gateway's cookie for sticky sessions.
type Session struct {
	// Name is the name that the user has chosen. If there is none, DefaultName is any text that is equal for the rules that shared a cookie.
	Name, DefaultName string
	// Path is the attribute of the cookie. "" stands for "/".
	Path string
	// Lifetime is 0 for a cookie that ends with the browser's session.
	Lifetime time.Duration
}

// SetSession gives the rule sticky sessions. The framework chooses the final name of the cookie.
func (r *Rule) SetSession(s Session) {
	r.Session = s
	r.SessionPersistence = &gatewayv1.SessionPersistence{Cookie: &gatewayv1.CookieConfig{}}
	if s.Name != "" {
		r.SessionPersistence.Cookie.Name = new(gatewayv1.CookieName(s.Name))
	}
	if s.Lifetime > 0 {
		r.SessionPersistence.AbsoluteTimeout = Duration(s.Lifetime)
		r.SessionPersistence.Cookie.LifetimeType = new(gatewayv1.PermanentCookieLifetimeType)
	}
}

// CheckCookieDomain reports a Domain, with which browsers sent the old session cookie in more requests than headgate's.
func CheckCookieDomain(at Field, domain string) {
	if domain != "" {
		at.Differs("headgate's session cookie has no Domain, so each hostname gets a session of its own")
	}
}

// stickyRule is a rule with sessions, at its place in the output.
type stickyRule struct {
	*Rule
	route *Route
	// chosenName is the name of the cookie or header that the input gives, or "".
	chosenName string
	backends   []string
}

// cookieGroup holds the rules that get one cookie.
type cookieGroup struct {
	rules []stickyRule
	name  string
}

// scopeSessions names the session cookies, and reports each session of the old gateway that the output has to split.
func (c *Conversion) scopeSessions() {
	var groups []*cookieGroup
	var index overlap.Index
	for _, g := range c.groupStickyRules() {
		hosts := g.rules[0].route.Hostnames
		if len(hosts) == 0 {
			hosts = []string{""}
		}
		var neighbors []*cookieGroup
		for _, host := range hosts {
			for _, at := range index.Find(overlap.Area{Host: host}) {
				neighbors = append(neighbors, groups[at])
			}
		}
		g.chooseName(neighbors)
		for _, other := range neighbors {
			g.reportIfSplitFrom(other)
		}
		for _, host := range hosts {
			index.Add(overlap.Area{Host: host}, len(groups))
		}
		groups = append(groups, g)
	}
}

func (c *Conversion) groupStickyRules() (all []*cookieGroup) {
	seen := map[*Rule]bool{} // The routes for two Gateways may share their rules.
	for _, r := range c.routes {
		if !r.IsHTTP() || !slices.ContainsFunc(r.Rules, func(rule *Rule) bool { return rule.SessionPersistence != nil }) {
			continue
		}
		for _, part := range r.split() {
			var groups []*cookieGroup
			for _, rule := range part.originals {
				if sticky, ok := newStickyRule(r, rule); ok && !seen[rule] {
					seen[rule] = true
					groups = addToFittingGroup(groups, sticky)
				}
			}
			all = append(all, groups...)
		}
	}
	return all
}

// ok is also false for a copied rule that names no cookie, because Gateway API gives such a rule its own session.
func newStickyRule(r *Route, rule *Rule) (sticky stickyRule, ok bool) {
	if rule.SessionPersistence == nil {
		return sticky, false
	}
	sticky = stickyRule{Rule: rule, route: r, chosenName: snapshot.SessionName(rule.SessionPersistence)}
	for _, b := range rule.BackendRefs {
		if b.Port != nil {
			sticky.backends = append(sticky.backends, fmt.Sprint(serviceOf(r, &b.BackendObjectReference), ":", *b.Port))
		}
	}
	return sticky, sticky.oldCookie() != "" && len(sticky.backends) > 0
}

func addToFittingGroup(groups []*cookieGroup, rule stickyRule) []*cookieGroup {
	for _, g := range groups {
		if !slices.ContainsFunc(g.rules, func(other stickyRule) bool { return !rule.canShareCookie(other) }) {
			g.rules = append(g.rules, rule)
			return groups
		}
	}
	return append(groups, &cookieGroup{rules: []stickyRule{rule}})
}

func (s stickyRule) oldCookie() string { return cmp.Or(s.chosenName, s.Session.DefaultName) }

func (s stickyRule) canShareCookie(other stickyRule) bool {
	isOwnBackend := func(backend string) bool { return slices.Contains(s.backends, backend) }
	return s.oldCookie() == other.oldCookie() && slices.ContainsFunc(other.backends, isOwnBackend)
}

func (s stickyRule) sharedOldSession(other stickyRule) bool {
	a, b := strings.TrimSuffix(s.Session.Path, "/")+"/", strings.TrimSuffix(other.Session.Path, "/")+"/"
	return s.canShareCookie(other) && (strings.HasPrefix(a, b) || strings.HasPrefix(b, a))
}

// neighbors are the groups of the same hosts that have their names already.
func (g *cookieGroup) chooseName(neighbors []*cookieGroup) {
	first := g.rules[0]
	g.name = first.chosenName
	isTaken := func() bool {
		return slices.ContainsFunc(neighbors, func(other *cookieGroup) bool { return other.name == g.name })
	}
	kind := first.SessionPersistence.Type
	isHeader := kind != nil && *kind == gatewayv1.HeaderBasedSessionPersistence // Clients would not send a header of another name.
	hasUniqueDefault := g.name == "" && len(g.rules) == 1
	if isHeader || hasUniqueDefault || g.name != "" && !isTaken() {
		return
	}
	// The hash leaves out the position of the rules, so that converting again after an edit keeps the sessions.
	for attempt := 0; attempt == 0 || isTaken(); attempt++ {
		sum := sha256.Sum256(fmt.Append(nil, first.route.Source, first.backends, attempt))
		g.name = fmt.Sprintf("%s-%x", cmp.Or(first.chosenName, "headgate-session"), sum[:4])
	}
	if first.chosenName != "" {
		first.route.Source.Get(wholeObjectPath).Note(
			"the session cookie %s is named %s here, because another session of the host would overwrite it", first.chosenName, g.name)
	}
	for _, rule := range g.rules {
		named := rule.SessionPersistence.DeepCopy()
		named.Cookie = cmp.Or(named.Cookie, &gatewayv1.CookieConfig{})
		named.Cookie.Name = new(gatewayv1.CookieName(g.name))
		rule.SessionPersistence = named
	}
}

func (g *cookieGroup) reportIfSplitFrom(other *cookieGroup) {
	if !slices.ContainsFunc(g.rules, func(rule stickyRule) bool { return slices.ContainsFunc(other.rules, rule.sharedOldSession) }) {
		return
	}
	a, b := g.rules[0].route.Source, other.rules[0].route.Source
	if a == b {
		a.Get(wholeObjectPath).Differs("its rules shared one sticky session, but now have several, so a client may reach different pods; " +
			"only the rules of one route with the same backends and the same cookie name share a session")
		return
	}
	// The message names no object, because a host may have hundreds of them.
	for _, source := range []*Object{a, b} {
		source.Get(wholeObjectPath).Differs("it shared its sticky sessions with another object of the same host, but each route now has its " +
			"own, so a client may reach different pods; if the paths need the same pod, move them into one object, and convert again")
	}
}
