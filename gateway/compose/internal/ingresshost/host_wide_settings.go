package ingresshost

import "headgate/gateway/compose/internal/core"

// hostWideSetting records the Ingresses that turn something on for a whole host, such as regular expressions or TLS. The setting applies to
// every Ingress in their namespaces, and to every Ingress that is younger than the oldest of them. It never applies to an older Ingress of
// another namespace. For example, a new Ingress of team-b that enables regular expressions does not change how the existing paths of team-a
// match.
type hostWideSetting struct {
	oldest     *core.Entry         // the oldest Ingress that turns the setting on
	namespaces map[string]struct{} // the namespaces of all Ingresses that turn it on
}

// add records that the Ingress e turns the setting on.
func (s *hostWideSetting) add(e *core.Entry) {
	if s.oldest == nil || core.CompareAge(e, s.oldest) < 0 {
		s.oldest = e
	}
	if s.namespaces == nil {
		s.namespaces = map[string]struct{}{}
	}
	s.namespaces[e.Parsed.Meta.Namespace] = struct{}{}
}

// isEnabled reports whether any Ingress has turned the setting on.
func (s *hostWideSetting) isEnabled() bool { return s.oldest != nil }

// appliesTo reports whether the setting applies to the paths of an Ingress.
func (s *hostWideSetting) appliesTo(e *core.Entry) bool {
	if s.oldest == nil {
		return false
	}
	_, sameNamespace := s.namespaces[e.Parsed.Meta.Namespace]
	return sameNamespace || core.CompareAge(e, s.oldest) >= 0 // e is not older than s.oldest
}
