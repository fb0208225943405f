package protection_test

import (
	"fmt"
	"slices"
	"strings"
)

// delegatingWorlds follow each round of the blocks. Their Gateway names the policy "paths", which confines the second namespace.
const delegatingWorlds = 8

// delegate leaves the world only routes, so that the Gateway has all its names.
func (w *world) delegate() {
	w.kinds, w.delegated = routes, []string{w.lengthen("/api"), w.lengthen("/admin/pub")}
}

func (w *world) delegationPolicy() string {
	return fmt.Sprintf(`{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {namespace: %s, name: paths},
  spec: {delegate: [{host: "*.%s", paths: {%q: [%[5]s], %[4]q: [%[5]s]}}]}}`, w.namespaces[0], w.domain, w.delegated[0], w.delegated[1], w.namespaces[1])
}

// withholds reports whether a Gateway keeps a namespace from a path. Each drawn pattern begins with plain segments.
func (o *object) withholds(namespace, path string) bool {
	return o.delegated != nil && namespace != o.namespace && !slices.ContainsFunc(o.delegated, func(prefix string) bool { return below(path, prefix) })
}

// besideRefused adds the matching rules that are not served. They take nothing from the other namespace, but may close the winner of their own.
func (c choice) besideRefused(refused []choice) choice {
	for _, r := range refused {
		if c.object != nil && r.namespace == c.namespace {
			c.losers, c.unsure = append(c.losers, loser{r, r.rank() > c.rank() && slices.Equal(r.hosts, c.hosts)}), true
		}
	}
	return c
}

// trespass says how a request has reached a Service through a rule that is not delegated, or "". Only rules of the second namespace
// name its Service web.
func (s scene) trespass(q request, path string, got outcome, seen tally) string {
	for _, edge := range s.find(gateway, func(o *object) bool { return o.delegated != nil && path != "" }) {
		for _, o := range s.find(httpRoute, func(o *object) bool {
			return edge.withholds(o.namespace, path) && slices.ContainsFunc(o.hosts, covers(q.host))
		}) {
			if edge.wide && slices.ContainsFunc(o.rules, func(r rule) bool { return r.matchesPlainly(path) }) {
				seen["delegate refuses"]++
			}
		}
		for _, a := range got.arrivals {
			if namespace, name, _ := strings.Cut(a.service, "/"); name == "web" && strings.HasPrefix(namespace, strings.TrimSuffix(edge.namespace, "a")) && edge.withholds(namespace, path) {
				return fmt.Sprintf("reached a backend of namespace %s, to which %s does not delegate %q", namespace, edge.id(), path)
			}
		}
	}
	return ""
}
