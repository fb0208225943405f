package annotations

func enableAccessLog() Annotation {
	return Annotation{
		Name:    "enable-access-log",
		Doc:     "Writes requests to these paths to the access log, if there is one.",
		Values:  boolValues,
		Default: "true",
		Example: "false",
		Risk:    Low,
		Scope:   Paths,
		lenient: true,
		parse:   inBooleans(func(v *Values, on bool) { v.NoAccessLog = !on }),
	}
}
