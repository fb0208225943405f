package rulehost

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// A session's cookie has Path=/, is signed for one object, and names one endpoint. A rule that cannot continue the session in a cookie
// starts a new one, and so overwrites it. This file finds the rules that do that to each other.

// stickyRule is a rule whose sessions are in a cookie.
type stickyRule struct {
	cookie   string
	first    *claim.Path
	backends []string
}

func findStickyRules(version *versions.Version, paths []claim.Path) []stickyRule {
	var rules []stickyRule
	for i := range paths {
		path := &paths[i]
		if path.Settings == nil || path.Settings.Delivery == nil || path.Backend.Service == "" {
			continue
		}
		session := path.Settings.Delivery.Session
		if session == nil || session.Header {
			continue
		}
		at := slices.IndexFunc(rules, func(r stickyRule) bool { return r.first.Rule == path.Rule })
		if at < 0 {
			at = len(rules)
			rules = append(rules, stickyRule{cookie: session.Name, first: path})
		}
		if backend := fmt.Sprint(version.ServiceOf(path.Backend), ":", path.Backend.Port()); !slices.Contains(rules[at].backends, backend) {
			rules[at].backends = append(rules[at].backends, backend)
		}
	}
	return rules
}

// cookieUsers indexes the parts by the names of their cookies, so that a change is compared only with the users of the same name.
type cookieUsers struct {
	parts   map[string]map[*Part]struct{}
	changed map[string]struct{}
}

func (u *cookieUsers) add(part *Part) {
	for _, rule := range part.stickyRules {
		if u.parts[rule.cookie] == nil {
			collection.InitAndPut(&u.parts, rule.cookie, map[*Part]struct{}{})
		}
		u.parts[rule.cookie][part] = struct{}{}
		collection.InitAndPut(&u.changed, rule.cookie, struct{}{})
	}
}

func (u *cookieUsers) remove(part *Part) {
	for _, rule := range part.stickyRules {
		delete(u.parts[rule.cookie], part)
		if len(u.parts[rule.cookie]) == 0 {
			delete(u.parts, rule.cookie)
		}
		collection.InitAndPut(&u.changed, rule.cookie, struct{}{})
	}
}

func (st *Stage) warnOfSharedCookies() {
	for cookie := range st.cookies.changed {
		parts := slices.SortedFunc(maps.Keys(st.cookies.parts[cookie]), func(a, b *Part) int {
			return cmp.Or(compareParts(a, b), cmp.Compare(a.host.Text(), b.host.Text()))
		})
		st.AllProblems.Replace("session cookie", cookie, findOverwrittenSessions(cookie, parts))
	}
	st.cookies.changed = nil
}

// parts must be sorted by age. Each rule is compared with the oldest one of its hostname, and of each wildcard above it.
func findOverwrittenSessions(cookie string, parts []*Part) (problems []problem.Problem) {
	usesCookie := func(r stickyRule) bool { return r.cookie == cookie }
	oldest := map[model.HostKey]*Part{}
	for _, part := range slices.Backward(parts) {
		oldest[part.host] = part
	}
	for _, part := range parts {
		for host, more := part.host, true; more; host.Name, more = host.Name.Wider(), host.Name != model.AnyHost {
			other := oldest[host]
			if other == nil {
				continue
			}
			otherRule := other.stickyRules[slices.IndexFunc(other.stickyRules, usesCookie)]
			isOthersBackend := func(backend string) bool { return slices.Contains(otherRule.backends, backend) }
			for _, rule := range part.stickyRules {
				if !usesCookie(rule) || part.object == other.object && slices.ContainsFunc(rule.backends, isOthersBackend) {
					continue
				}
				problems = append(problems, part.Version.Warning(ruleField(part, rule)+".sessionPersistence", problem.DoubtfulInput, fmt.Sprintf(
					"%s of %s has the cookie %s too, so the two rules overwrite each other's sessions; give one of them another cookie name, "+
						"because only the rules of one route with the same backends can share a session",
					ruleField(other, otherRule), other.Version.Key(), problem.Quote(cookie))))
			}
		}
	}
	return problems
}

func ruleField(part *Part, rule stickyRule) string {
	return part.Version.Object.PathFields(rule.first.Position).Whole
}
