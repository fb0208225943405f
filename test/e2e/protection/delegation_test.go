package protection_test

import (
	"fmt"
	"slices"
	"strings"
)

// This file adds path delegation to the randomized tests. In a world (one generated scenario) with delegation, the Gateway's policy
// "paths" restricts the routes of the second namespace to two path prefixes.
//
// delegatingWorlds is the number of such worlds in each cycle through the kinds of worlds.
const delegatingWorlds = 8

// enableDelegation chooses the delegated prefixes. It also limits the world to Gateway API routes, so that no Ingress can take a
// hostname from the Gateway.
func (w *world) enableDelegation() {
	w.kinds, w.delegated = routes, []string{w.lengthen("/api"), w.lengthen("/admin/pub")}
}

func (w *world) delegationPolicy() string {
	return fmt.Sprintf(`{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {namespace: %s, name: paths},
  spec: {delegate: [{host: "*.%s", paths: {%q: [%[5]s], %[4]q: [%[5]s]}}]}}`,
		w.namespaces[0], w.domain, w.delegated[0], w.delegated[1], w.namespaces[1])
}

// forbidsPath reports whether the Gateway o forbids a namespace to serve a path. A prefix comparison also works for regular
// expressions, because all generated patterns start with literal segments.
func (o *object) forbidsPath(namespace, path string) bool {
	return o.delegated != nil && namespace != o.namespace && !slices.ContainsFunc(o.delegated, func(prefix string) bool {
		return hasPathPrefix(path, prefix)
	})
}

// withRefusedRules records matching rules that the delegation forbids as losers against the winning rule c. Such rules never affect
// another namespace, but they may make a winner in their own namespace fail closed, so the outcome becomes uncertain.
func (c choice) withRefusedRules(refused []choice) choice {
	for _, r := range refused {
		if c.object != nil && r.namespace == c.namespace {
			c.losers, c.unsure = append(c.losers, loser{r, r.rank() > c.rank() && slices.Equal(r.hosts, c.hosts)}), true
		}
	}
	return c
}

// delegationViolation returns an error text if the request reached the second namespace's Service "web" on a path that is not
// delegated, or "" otherwise. Only that namespace's own rules use this Service. For the coverage report, it also counts the requests
// that match a forbidden rule.
func (s scene) delegationViolation(req request, path string, got outcome, seen tally) string {
	for _, delegating := range s.find(gateway, func(o *object) bool { return o.delegated != nil && path != "" }) {
		for _, o := range s.find(httpRoute, func(o *object) bool {
			return delegating.forbidsPath(o.namespace, path) && slices.ContainsFunc(o.hosts, covers(req.host))
		}) {
			if delegating.permissive && slices.ContainsFunc(o.rules, func(r rule) bool { return r.matchesPlainly(path) }) {
				seen["delegate refuses"]++
			}
		}
		for _, a := range got.arrivals {
			// The namespaces of one world differ only in their last letter, as in w7-a and w7-b.
			namespace, name, _ := strings.Cut(a.service, "/")
			if name == "web" && strings.HasPrefix(namespace, strings.TrimSuffix(delegating.namespace, "a")) &&
				delegating.forbidsPath(namespace, path) {
				return fmt.Sprintf("reached a backend of namespace %s, to which %s does not delegate %q", namespace, delegating.id(), path)
			}
		}
	}
	return ""
}
