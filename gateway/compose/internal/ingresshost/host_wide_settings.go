package ingresshost

import "headgate/gateway/compose/internal/core"

// hostWideSetting holds the Ingresses that turn something on for a whole host, such as regular expressions or TLS. The setting
// applies to their own namespaces and to younger objects, but never to the older paths of another namespace.
type hostWideSetting struct {
	oldest     *core.Entry
	namespaces map[string]struct{}
}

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
	return sameNamespace || core.CompareAge(e, s.oldest) >= 0
}
