package ingress

// readSteps fills in.filters from the annotations that ask for steps.
func (in *parser) readSteps() {
	// Answers and headers.
	in.readRedirects()
	in.readCORS()
	in.readHeaders()
	in.readErrorPages()

	// Limits and authentication.
	in.readClientLimits()
	in.readAuth()

	// Connections and backends.
	in.readHandshake()
	in.readFirewall()
	in.readMirror()
	in.readTracing()

	in.addRules()
}
