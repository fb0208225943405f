package annotations

// Tracing holds the annotations of OpenTelemetry.
type Tracing struct {
	Disabled, Distrust bool
}

func enableOpenTelemetry() Annotation {
	return Annotation{
		Name: "enable-opentelemetry",
		Doc: "The headers traceparent, tracestate and baggage reach the backend with either value, so traces stay connected. headgate " +
			`exports no spans of its own. "false" turns off opentelemetry-trust-incoming-span.`,
		Values: boolValues, Default: "true", Example: "true", Risk: Low, Scope: Paths,
		lenient: true,
		parse:   inBooleans(func(v *Values, on bool) { v.Tracing.Disabled = !on }),
	}
}

func openTelemetryTrustIncomingSpan() Annotation {
	return Annotation{
		Name:   "opentelemetry-trust-incoming-span",
		Doc:    `With "false", the client's traceparent and tracestate are removed, so that the backend begins a new trace.`,
		Values: boolValues, Default: "true", Example: "false", Risk: Low, Scope: Paths,
		lenient: true,
		parse:   inBooleans(func(v *Values, on bool) { v.Tracing.Distrust = !on }),
	}
}

func openTelemetryOperationName() Annotation {
	return Annotation{
		Name:   "opentelemetry-operation-name",
		Doc:    "Name of the gateway's span. It has no effect, because headgate exports no spans.",
		Values: "one line of text", Default: "none", Example: "checkout", Risk: Medium, Scope: Paths,
		lenient: true,
		parse:   inCheckedText(checkMatchText, func(*Values, string) {}),
		idle:    func(*Values) string { return "headgate passes the trace context on, but exports no spans of its own" },
	}
}
