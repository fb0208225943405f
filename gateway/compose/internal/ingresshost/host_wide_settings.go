package ingresshost

import "headgate/gateway/compose/internal/core"

// hostWideSetting holds the Ingresses that turn something on for a whole host, such as regular expressions or TLS. The setting
// applies to their own namespaces and to younger objects, but never to the older paths of another namespace.
type hostWideSetting struct {
	oldest     *core.Entry
	namespaces map[string]struct{}
}

func (i *hostWideSetting) add(e *core.Entry) {
	if i.oldest == nil || core.CompareAge(e, i.oldest) < 0 {
		i.oldest = e
	}
	if i.namespaces == nil {
		i.namespaces = map[string]struct{}{}
	}
	i.namespaces[e.Parsed.Meta.Namespace] = struct{}{}
}

// isEnabled reports whether any Ingress has turned the setting on.
func (i *hostWideSetting) isEnabled() bool { return i.oldest != nil }

// appliesTo reports whether the setting applies to the paths of an Ingress.
func (i *hostWideSetting) appliesTo(e *core.Entry) bool {
	if i.oldest == nil {
		return false
	}
	_, sameNamespace := i.namespaces[e.Parsed.Meta.Namespace]
	return sameNamespace || core.CompareAge(e, i.oldest) >= 0
}
