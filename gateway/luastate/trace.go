package luastate

import (
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// encodeTrace writes the fields of a route "traceOn", "traceOff", "traceTrust": true, and "traceName".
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
	if trust != "" { // the filter of package newtrace says "false" under the same name
		w = w.Add("opentelemetry-trust-incoming-span", trust, "")
	}
	return w.Add("opentelemetry-operation-name", read[string](f, fieldTraceName), "")
}
