package framework

import (
	"encoding/json"

	"headgate/gateway/snapshot"
	"headgate/migrate/report"
)

// servedSpec returns the spec of an object of Gateway API as the daemon reads it. The fields of release 1.6 have their new names. A field
// that the library knows, but headgate does not implement, is reported and left out.
func servedSpec(o *Object) Field {
	spec := o.Key("spec")
	var fitted any
	_ = json.Unmarshal([]byte(report.CompactJSON(spec.value)), &fitted) // This makes a copy, because the input must stay as it is.
	unsupported, _ := snapshot.FitTypes(Map{"spec": fitted})
	for _, path := range unsupported {
		Field{object: o, path: path}.addFinding(undecided, "headgate does not support it")
	}
	spec.value = fitted
	return spec
}
