package annotations

// useRegex declares the Ingress annotation that makes paths regular expressions.
func useRegex() Annotation {
	return Annotation{
		Name: "use-regex",
		Doc: "Reads the paths of the Ingress as regular expressions (PCRE). As in ingress-nginx, this changes the whole host: all its " +
			"paths are matched from the start of the request path, without regard to case, longer ones first, whatever their " +
			"pathType. Paths of other Ingresses of the host also match literally. A path without an end anchor also matches longer " +
			"paths that begin with it.",
		Values:  `"true" or "false"`,
		Default: "false",
		Example: "true",
		Risk:    Low, // its level in ingress-nginx's annotations-risk-level
		Scope:   Host,
		Parse: func(value string, into *Values) error {
			on, err := parseBool(value)
			if err == nil {
				into.UseRegex = on
			}
			return err
		},
	}
}
