package luastate

import (
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// encodeTrace writes a route's OpenTelemetry settings into the JSON for nginx. It omits false and empty values.
func encodeTrace(j *jsonWriter, t *model.RouteTrace) {
	if t == nil {
		return
	}
	if t.On {
		j.trueField(fieldTraceOn)
	}
	if t.Off {
		j.trueField(fieldTraceOff)
	}
	if t.Trust { // trust the request's traceparent header
		j.trueField(fieldTraceTrust)
	}
	j.nonEmpty(fieldTraceName, t.Name)
}

// describeTrace turns the fields that encodeTrace wrote into human-readable settings, named after their annotations.
func describeTrace(f fields) filter.Settings {
	var enabled, trust string
	switch {
	case read[bool](f, fieldTraceOff):
		enabled = "false"
	case read[bool](f, fieldTraceOn):
		enabled = "true"
	}
	if read[bool](f, fieldTraceTrust) {
		trust = "true"
	}
	settings := filter.Settings{}.Add("enable-opentelemetry", enabled, "")
	// Add the setting only if it is true. The value "false" is implemented by a separate filter (newtrace), which describes itself.
	if trust != "" {
		settings = settings.Add("opentelemetry-trust-incoming-span", trust, "")
	}
	return settings.Add("opentelemetry-operation-name", read[string](f, fieldTraceName), "")
}
