package annotations

// Known reports whether ingress-nginx knows an annotation of that name, which is written without its prefix, and
// how risky it is.
func Known(name string) (Risk, bool) {
	for _, a := range All() {
		if a.Name == name {
			return a.Risk, true
		}
	}
	return "", false
}

// Names lists every name that Known knows, sorted.
func Names() []string {
	var names []string
	for _, a := range All() {
		names = append(names, a.Name)
	}
	return names
}
