package annotations

import (
	"maps"
	"strings"
)

// OfCanary returns the annotations that count on a canary Ingress, or nil for any other Ingress. guarded reports whether one of
// the others controls access. An unreadable value of canary counts as true: else the Ingress would compete with its main one.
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
