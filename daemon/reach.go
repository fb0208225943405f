package daemon

import (
	"errors"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// planReachability decides how this host reaches each backend of a build: through an IP route to the pod, or through a NodePort.
// If that changes which endpoints are usable, it builds again. It also adds a problem for each Service whose pods are blocked.
func (b *loopBuilder) planWays(r *compose.Result, s *snapshot.Snapshot, now time.Time) *compose.Result {
	if b.ways == nil {
		return r
	}
	plan := b.ways.Plan(reach.Input{
		Options: b.reach, Deny: b.DenyList(), Snapshot: s, Backends: r.Backends, Upstreams: r.Model.Upstreams, Now: now,
	})
	if b.UseWays(plan.Table, plan.Problems) {
		r = b.Builder.Build(s, now)
	}
	snat := b.reach.SNAT
	snat.BGP = snat.BGP || r.Model.Peering.ReplacesARP()
	vips := b.reach.VIPs // Copy the field, because the prober calls paths from another goroutine.
	paths := func() []reach.ServicePath { return r.ServicePaths(vips) }
	return r.WithServiceVerdicts(b.ways.ProbeServices(paths, snat), s)
}

// reachReport returns the output of `headgate reach`, which shows how each node and Service is reached.
func (sy *syncer) reachReport() (reach.Report, error) {
	result := sy.loop.Status().Result
	if result == nil {
		return reach.Report{}, errors.New("the daemon has not read the source and probed the pods yet; routes and endpoints stay as they were: see headgate status")
	}
	r := sy.inputs.ways.Report()
	r.Services = result.Services()
	r.AddVerdicts(sy.inputs.ways.ServiceVerdicts())
	return r, nil
}
