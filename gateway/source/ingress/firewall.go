package ingress

import (
	"fmt"

	"headgate/gateway/model"
)

// emptyStepBytes is what a step without settings adds to a route.
const emptyStepBytes = 64

func (in *parser) readFirewall() {
	if firewall := in.values.Firewall; firewall.Enabled {
		in.filters.Firewall = &firewall
		in.filters.Bytes += emptyStepBytes
		in.Guards += fmt.Sprint("firewall", firewall.CoreRules) // a last good version without it is no substitute
	}
}

func (in *parser) readTracing() {
	if t := in.values.Trace; t != nil {
		in.filters.Bytes += emptyStepBytes + 2*len(t.Name) // JSON may escape each byte
	}
	if t := in.values.Tracing; t.Distrust && !t.Disabled {
		in.filters.Add(model.NewTrace{}, emptyStepBytes)
	}
}
