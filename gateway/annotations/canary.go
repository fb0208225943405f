package annotations

import (
	"maps"
	"strings"
)

// OfCanary returns the annotations that apply to a canary Ingress, or nil if the Ingress is not a canary. A canary takes
// a share of the traffic of a main Ingress, and most of its own annotations are ignored. ignoresAccessControl reports whether
// an ignored annotation restricts access.
//
// An invalid value of the annotation "canary" counts as true. Otherwise the Ingress would compete with its main Ingress for the paths.
func (r *Reader) OfCanary(in map[string]string) (counting map[string]string, guarded bool) {
	value := in[r.prefix+"canary"]
	if strings.TrimSpace(value) == "" {
		return nil, false
	}
	if on, err := parseBool(value); err == nil && !on {
		return nil, false
	}
	counting = maps.Clone(in)
	for full := range in {
		name, ours := strings.CutPrefix(full, r.prefix)
		a, served := r.known[name]
		if ours && served && !countsOnCanary(name) {
			delete(counting, full)
			guarded = guarded || a.Guards
		}
	}
	return counting, guarded
}

func countsOnCanary(name string) bool {
	for _, family := range []string{"canary", "affinity", "session-cookie-", "load-balance", "upstream-hash-by", "service-upstream"} {
		if strings.HasPrefix(name, family) {
			return true
		}
	}
	return false
}
