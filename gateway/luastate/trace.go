package luastate

import (
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// encodeTrace writes a route's OpenTelemetry settings into the JSON for nginx. It omits false and empty values.
// At most one of On and Off is set. If neither is, the global setting decides whether the route is traced.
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
	j.fieldIfNotEmpty(fieldTraceName, t.Name)
}

// describeTrace turns the fields that encodeTrace wrote into human-readable settings, named after their annotations.
// read decodes one field of the JSON object f. Settings.Add takes a name, a value and the default value.
func describeTrace(f fields) filter.Settings {
	var enabled string
	switch {
	case read[bool](f, fieldTraceOff):
		enabled = "false"
	case read[bool](f, fieldTraceOn):
		enabled = "true"
	}
	settings := filter.Settings{}.Add("enable-opentelemetry", enabled, "")
	// Add the setting only if it is true. If the annotation is "false", the route gets the filter newtrace instead, and the description of
	// that filter shows the setting.
	if read[bool](f, fieldTraceTrust) {
		settings = settings.Add("opentelemetry-trust-incoming-span", "true", "")
	}
	return settings.Add("opentelemetry-operation-name", read[string](f, fieldTraceName), "")
}
