package annotations

import "headgate/gateway/model"

// Tracing holds what the annotations of OpenTelemetry say beside claim.Settings.Trace.
type Tracing struct {
	Disabled, Distrust bool
}

func (v *Values) trace() *model.RouteTrace {
	if v.Trace == nil {
		v.Trace = &model.RouteTrace{}
	}
	return v.Trace
}

func enableOpenTelemetry() Annotation {
	return Annotation{
		Name: "enable-opentelemetry",
		Doc: `Trace the requests, if tracing.endpoint is set. With "false", no span is exported, and the client's traceparent, tracestate and ` +
			"baggage reach the backend unchanged.",
		Values: boolValues, Default: "tracing.allRoutes", Example: "true", Risk: Low, Scope: Paths,
		lenient: true,
		parse:   inBooleans(func(v *Values, on bool) { v.Tracing.Disabled, v.trace().On, v.trace().Off = !on, on, !on }),
	}
}

func openTelemetryTrustIncomingSpan() Annotation {
	return Annotation{
		Name:   "opentelemetry-trust-incoming-span",
		Doc:    `With "false", the client's traceparent and tracestate are removed, and a new trace begins.`,
		Values: boolValues, Default: "tracing.trustIncoming", Example: "false", Risk: Low, Scope: Paths,
		lenient: true,
		parse:   inBooleans(func(v *Values, on bool) { v.Tracing.Distrust, v.trace().Trust = !on, on }),
	}
}

func openTelemetryOperationName() Annotation {
	return Annotation{
		Name: "opentelemetry-operation-name",
		Doc: "Name of the span of a request. $request_method, $scheme, $host, $uri, $location_path, $namespace, $ingress_name, $service_name " +
			"and $service_port are replaced; other variables stay as they are.",
		Values: "one line of text", Default: "tracing.operationName", Example: "checkout", Risk: Medium, Scope: Paths,
		lenient: true,
		parse:   inCheckedText(checkMatchText, func(v *Values, name string) { v.trace().Name = name }),
	}
}
