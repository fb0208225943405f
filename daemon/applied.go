package daemon

import (
	"context"
	"time"

	"headgate/ops/diff"
	"headgate/sync/assemble"
)

// appliedTimeout is below the client's deadline.
const appliedTimeout = 8 * time.Second

// applied returns the applied state and its inputs, for `headgate diff`.
func (d *daemon) applied(ctx context.Context) (diff.Moment, error) {
	ctx, cancel := context.WithTimeout(ctx, appliedTimeout)
	defer cancel()
	m, err := d.loop.Moment(ctx)
	if err != nil {
		return diff.Moment{}, err
	}
	f := d.inForce.Load()
	options := f.options
	if options.OwnAddresses, err = assemble.OwnAddresses(); err != nil {
		return diff.Moment{}, err
	}
	options.APIServers = d.apiServers()
	now := d.loop.Status()
	answer := diff.Answer{
		Version: d.base.Version, Revision: m.Applied.Revision, Known: m.Applied.Known,
		Config: m.Applied.Config, LuaBuild: m.Applied.LuaBuild, Schema: m.Applied.Schema,
		StateBytes: m.Applied.StateBytes, MemoryRefused: m.Applied.MemoryRefused,
		Pointers: m.Applied.Pointers, Bodies: m.Applied.Bodies, Identities: diff.Identities(m.Identities),
		Options: diff.Options{Options: options}, Layout: f.layout, Foresee: d.effective,
		IngressNginx: d.config.Compat.IngressNginx, IngressClasses: d.config.IngressClasses,
		Resolutions: m.Resolutions, Verdicts: m.Verdicts, StateDir: d.config.StateDir, LastGood: d.paths.LastGood,
		Providers: d.issuers.Known(), Manifests: d.config.Manifests, Objects: now.Objects,
	}
	d.addLayerFolders(&answer)
	if r := now.Result; r != nil {
		answer.Ways = r.Ways
		answer.Streams = r.Model.Streams
		answer.Leases = r.Leases
		answer.RefusedPorts = r.RefusedPorts
		answer.TakenUDP = r.TakenUDP
	}
	for _, p := range m.Problems {
		answer.Problems = append(answer.Problems, assemble.Problem(p))
	}
	return diff.Moment{Answer: answer, State: m.State}, nil
}
