package l4

import (
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/forward"
)

// Stage is the build stage for streams, which are forwarded TCP and UDP ports. A build turns Kubernetes objects into the
// gateway's configuration, and runs in several stages.
type Stage struct {
	*core.State                    // the data that all stages share
	upstreams   *upstream.Stage    // turns Services into lists of endpoints
	ingresses   *ingresshost.Stage // provides the Ingress hosts with TLS passthrough
	placement   *placement.Stage   // knows on which addresses and ports Gateways and LoadBalancer Services listen

	built          streamOutputs                   // the streams of the last build
	directVerdicts map[forward.Key]forward.Verdict // for each port, whether probes have shown that direct server return works
}

// New returns the stage as it is before the first build.
func New(state *core.State, upstreams *upstream.Stage, ingresses *ingresshost.Stage, listeners *placement.Stage) *Stage {
	return &Stage{
		State:     state,
		upstreams: upstreams,
		ingresses: ingresses,
		placement: listeners,
	}
}
