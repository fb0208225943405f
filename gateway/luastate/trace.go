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
		j.yes(fieldTraceOn)
	}
	if t.Off {
		j.yes(fieldTraceOff)
	}
	if t.Trust {
		j.yes(fieldTraceTrust)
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
	w := filter.Settings{}.Add("enable-opentelemetry", enabled, "")
	if trust != "" { // the value "false" is described by the newtrace filter, under the same name
		w = w.Add("opentelemetry-trust-incoming-span", trust, "")
	}
	return w.Add("opentelemetry-operation-name", read[string](f, fieldTraceName), "")
}
