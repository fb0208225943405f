package acceptance

// problem is a configuration problem that the daemon reports in its status. name is the name of the affected Kubernetes object.
type problem struct{ name, field, reason, message string }

// problemsOf returns the problems of all objects with the given name.
func (g *gateway) problemsOf(name string) (list []problem) {
	g.t.Helper()
	for _, p := range g.Status(g.t).Problems {
		if p.Name == name {
			list = append(list, problem{p.Name, p.Field, p.Reason, p.Message})
		}
	}
	return list
}
