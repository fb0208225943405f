package compose

// influence holds the objects that say something about the whole of a host: that its paths are regular expressions, that it
// has TLS. It holds for what they and the others of their namespaces serve, and for what came later. A younger object of
// another namespace changes nothing for older paths.
type influence struct {
	oldest     *entry
	namespaces map[string]struct{}
}

func (i *influence) add(e *entry) {
	if i.oldest == nil || compareAge(e, i.oldest) < 0 {
		i.oldest = e
	}
	if i.namespaces == nil {
		i.namespaces = map[string]struct{}{}
	}
	i.namespaces[e.parsed.Meta.Namespace] = struct{}{}
}

// any reports whether there is such an object.
func (i *influence) any() bool { return i.oldest != nil }

// reaches reports whether it holds for the paths of e.
func (i *influence) reaches(e *entry) bool {
	if i.oldest == nil {
		return false
	}
	_, same := i.namespaces[e.parsed.Meta.Namespace]
	return same || compareAge(e, i.oldest) >= 0
}
