package annotations

// sslPassthrough declares the Ingress annotation that forwards TLS connections to the backend without terminating them.
func sslPassthrough() Annotation {
	return Annotation{
		Name: "ssl-passthrough",
		Doc: "Sends TLS connections for the hosts of the Ingress, by their server name and without decrypting them, " +
			"to the backend of the path /. " +
			"Source ranges apply to the connections. With authentication on the host, it is refused and TLS ends at the gateway. " +
			"Other paths and annotations apply to plain HTTP only.",
		Values:           BooleanValues,
		Default:          "false",
		Example:          "true",
		Risk:             Low,  // its level in ingress-nginx's annotations-risk-level
		Scope:            Host, // it affects the whole hostname, not single paths
		DefaultIfInvalid: true,
		Parse:            Boolean(func(v *Values, on bool) { v.Passthrough = on }),
	}
}
