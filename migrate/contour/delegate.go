package contour

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/migrate/framework"
)

// plainPath finds the leading segments of a path that the field delegate accepts.
var plainPath = regexp.MustCompile(`^(/\.*[\w~@:,=+-][\w.~@:,=+-]*)*(/|$)`)

// maxDelegated is how many hosts one policy may have.
const maxDelegated = 256

// delegate keeps each team within the prefixes of its includes, as Contour does. The listener for http admits a team to all hosts, so
// those without teams get an entry, too.
func (c *converter) delegate(hosts []*host) {
	entries := map[string][]framework.Map{}
	add := func(h *host) {
		// A name that the policy refuses would close the Gateway. Twins are closed.
		_, err := model.ParseHostName(h.name)
		if err == nil && !slices.ContainsFunc(entries[h.gateway], func(entry framework.Map) bool { return entry["host"] == h.name }) {
			entries[h.gateway] = append(entries[h.gateway], framework.Map{"host": h.name, "paths": h.delegatedPaths()})
		}
	}
	for _, h := range hosts {
		if slices.ContainsFunc(h.members, func(m *member) bool { return m.proxy.Namespace != h.root.Namespace }) {
			add(h)
		}
	}
	for _, h := range hosts {
		// The entry of a wildcard would also confine the Ingresses below it.
		if entries[h.gateway] != nil && !strings.HasPrefix(h.name, "*") && !h.root.Get("spec.tcpproxy").Exists() {
			add(h)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		g := c.Gateway(name)
		for some := range slices.Chunk(entries[name], maxDelegated) {
			// A mistake in one HTTPProxy must not close the Gateway, so the policy comes from no field.
			g.Policies = append(g.Policies, c.PolicyIn(g.Namespace, framework.Field{}, g.Name+"-paths", framework.Map{"delegate": some}))
		}
		if g.Namespace != c.OwnNamespace() {
			c.Step("Give Gateway " + g.Namespace + "/" + g.Name + " an address of its own: add a pool to headgate.yaml that assigns addresses to its namespace. " +
				"On a shared address, an older Ingress of a team takes a whole host from a Gateway outside of " + c.OwnNamespace() + ".")
		}
	}
}

// delegatedPaths lists for each prefix all namespaces whose includes cover it. Contour lets a team have routes inside a longer prefix of another.
func (h *host) delegatedPaths() map[string][]string {
	granted := map[string][]string{}
	for _, m := range h.members {
		path := strings.TrimSuffix(plainPath.FindString(m.conditions.path), "/")
		granted[path] = append(granted[path], m.proxy.Namespace)
		if m.proxy.Namespace != h.root.Namespace && len(m.conditions.values) > 0 {
			m.via[len(m.via)-1].Get("conditions").Note("namespace %s is confined to its path, but may now write routes without the other conditions", m.proxy.Namespace)
		}
	}
	paths := map[string][]string{}
	for path := range granted {
		var namespaces []string
		for outer, others := range granted {
			if strings.HasPrefix(path+"/", outer+"/") {
				namespaces = append(namespaces, others...)
			}
		}
		if path == "" {
			path, namespaces = "/", append(namespaces, h.neighbours()...)
		}
		slices.Sort(namespaces)
		paths[path] = slices.Compact(namespaces)
	}
	return paths
}

// neighbours are the namespaces with other routes that cover the host: those of Ingresses, twins and wildcards.
func (h *host) neighbours() (namespaces []string) {
	for _, r := range h.Routes() {
		covers := func(name string) bool {
			return name == h.name && (r.Source.Kind != kindProxy || r.Source.Get("spec.virtualhost").Exists()) || strings.HasPrefix(name, "*") && name != h.name && strings.HasSuffix(h.name, name[1:])
		}
		if r.On != nil && (len(r.Hostnames) == 0 || slices.ContainsFunc(r.Hostnames, covers)) {
			namespaces = append(namespaces, r.Source.Namespace)
		}
	}
	return namespaces
}
