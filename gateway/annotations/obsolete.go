package annotations

// obsoleteFamily declares annotations of ingress-nginx that headgate accepts but ignores. Using one is reported as a problem.
func obsoleteFamily() []Annotation {
	obsolete := func(name, reason string) Annotation {
		return Annotation{
			Name: name, Doc: "Has no effect: " + reason + ".",
			Values: BooleanValues, Default: "false", Example: "true",
			Risk:             Low,                             // the level in ingress-nginx's annotations-risk-level
			Scope:            Paths,                           // It concerns only the paths of its own Ingress.
			DefaultIfInvalid: true,                            // An invalid value only causes a warning.
			Parse:            Boolean(func(*Values, bool) {}), // checks that the value is a boolean, and discards it
			NoEffectReason:   func(*Values) string { return reason + "; remove it" },
		}
	}
	return []Annotation{
		obsolete("http2-push-preload", "nginx and browsers have dropped HTTP/2 push, so ingress-nginx ignores it too"),
		obsolete("enable-rewrite-log", "rewrites are not logged, but headgate explain shows what becomes of a path"),
	}
}
