package acceptance

// problem is one of the daemon's own account.
type problem struct{ name, field, reason, message string }

// problemsOf gives what is told of one Ingress.
func (g *gateway) problemsOf(ingress string) []problem {
	g.t.Helper()
	var list []problem
	all, _ := g.status()["problems"].([]any)
	for _, one := range all {
		fields, _ := one.(map[string]any)
		text := func(key string) string { s, _ := fields[key].(string); return s }
		if text("name") == ingress {
			list = append(list, problem{text("name"), text("field"), text("reason"), text("message")})
		}
	}
	return list
}
