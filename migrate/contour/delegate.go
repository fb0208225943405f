package contour

import (
	"maps"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// delegablePathPrefix matches the start of a path, as far as an EdgePolicy's `delegate` block can hold it. The match ends before the first
// segment that has a special character, or consists only of dots.
var delegablePathPrefix = lazyregexp.New(`^(/\.*[\w~@:,=+-][\w.~@:,=+-]*)*(/|$)`)

// maxHostsPerPolicy is the most hosts that the `delegate` block of one EdgePolicy may list.
const maxHostsPerPolicy = 256

// delegatePaths preserves Contour's isolation of teams: a namespace may only define routes below the prefixes at which a root HTTPProxy
// includes it. For that, the Gateway gets an EdgePolicy with a `delegate` block, which has one entry for each host.
//
// The team must not attach routes to the Gateway's other hosts either, which the shared HTTP listener would allow. So as soon as one host
// of a Gateway has an entry, the other hosts get one too.
func (c *converter) delegatePaths(hosts []*host) {
	entries := map[string][]framework.Map{}
	add := func(h *host) {
		// Skip an invalid or duplicate hostname, which would make the policy invalid, and so make the whole Gateway fail closed.
		_, err := model.ParseHostName(h.name)
		isDuplicate := slices.ContainsFunc(entries[h.gateway], func(entry framework.Map) bool { return entry["host"] == h.name })
		if err == nil && !isDuplicate {
			entries[h.gateway] = append(entries[h.gateway], framework.Map{"host": h.name, "paths": h.delegatedPaths()})
		}
	}
	for _, h := range hosts {
		if slices.ContainsFunc(h.members, func(m *member) bool { return m.proxy.Namespace != h.root.Namespace }) {
			add(h)
		}
	}
	for _, h := range hosts {
		// Skip wildcard hosts, because their entry would also restrict the Ingresses of all matching hostnames.
		gatewayHasDelegation := entries[h.gateway] != nil
		isWildcard := strings.HasPrefix(h.name, "*")
		if gatewayHasDelegation && !isWildcard && !h.root.Get("spec.tcpproxy").Exists() {
			add(h)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		g := c.Gateway(name)
		for chunk := range slices.Chunk(entries[name], maxHostsPerPolicy) {
			// Create the EdgePolicy without a source field. Otherwise an error in that field's HTTPProxy could make the whole Gateway fail closed.
			g.Policies = append(g.Policies, c.PolicyIn(g.Namespace, framework.Field{}, g.Name+"-paths", framework.Map{"delegate": chunk}))
		}
		// Only a Gateway in headgate's own namespace can enforce the delegation on a shared address. For any other Gateway, add a manual
		// step to the migration plan.
		if g.Namespace != c.OwnNamespace() {
			c.AddPlanStep("Give Gateway " + g.Namespace + "/" + g.Name +
				" an address of its own: add a pool to headgate.yaml that assigns addresses to its namespace. On a shared address, " +
				"any team's older Ingress can take over a whole hostname, unless the Gateway is in the namespace " + c.OwnNamespace() + ".")
		}
	}
}

// delegatedPaths maps each included prefix to all namespaces that may define routes there. As in Contour, a namespace that has /a may
// also define routes below another namespace's /a/b.
func (h *host) delegatedPaths() map[string][]string {
	granted := map[string][]string{} // the namespaces that are included at exactly this prefix; "" is the root
	for _, m := range h.members {
		path := strings.TrimSuffix(delegablePathPrefix.FindString(m.conditions.path), "/")
		granted[path] = append(granted[path], m.proxy.Namespace)
		// A delegation covers only paths, so an include's conditions on headers or query parameters (valueConditions) are lost.
		if m.proxy.Namespace != h.root.Namespace && len(m.conditions.valueConditions) > 0 {
			directInclude := m.includeChain[len(m.includeChain)-1]
			directInclude.Get("conditions").
				Note("namespace %s is still limited to its path, but no longer to the header and query conditions of this include", m.proxy.Namespace)
		}
	}
	paths := map[string][]string{}
	for path := range granted {
		var namespaces []string
		for outer, outerNamespaces := range granted {
			if strings.HasPrefix(path+"/", outer+"/") {
				namespaces = append(namespaces, outerNamespaces...)
			}
		}
		if path == "" {
			path = "/"
			namespaces = append(namespaces, h.namespacesSharingHost()...) // Their existing routes for this hostname must keep working.
		}
		slices.Sort(namespaces)
		paths[path] = slices.Compact(namespaces)
	}
	return paths
}

func (h *host) namespacesSharingHost() (namespaces []string) {
	for _, r := range h.Routes() { // the routes of the whole migration, not only those of this host
		covers := func(name string) bool {
			if name == h.name {
				isIncludedProxy := r.Source.Kind == kindProxy && !r.Source.Get("spec.virtualhost").Exists()
				return !isIncludedProxy
			}
			suffix, isWildcard := strings.CutPrefix(name, "*")
			return isWildcard && strings.HasSuffix(h.name, suffix)
		}
		// On lists the generated listeners of a route. It is nil for an original Gateway API route, which stays on its own Gateway.
		if r.On == nil {
			continue
		}
		if len(r.Hostnames) == 0 || slices.ContainsFunc(r.Hostnames, covers) {
			namespaces = append(namespaces, r.Source.Namespace)
		}
	}
	return namespaces
}
