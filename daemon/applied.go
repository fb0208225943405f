package daemon

import (
	"context"
	"time"

	"headgate/ops/diff"
	"headgate/sync/assemble"
)

// appliedTimeout is shorter than the client's timeout, so that the client gets an error message.
const appliedTimeout = 8 * time.Second

// appliedState returns the configuration that nginx currently serves, together with all inputs from which it was built.
// `headgate diff` repeats the build with changed objects, and compares the results.
func (sy *syncer) applied(ctx context.Context) (diff.Moment, error) {
	ctx, cancel := context.WithTimeout(ctx, appliedTimeout)
	defer cancel()
	m, err := sy.loop.Moment(ctx)
	if err != nil {
		return diff.Moment{}, err
	}
	f := sy.env.inForce.Load()
	options := f.options
	if options.OwnAddresses, err = assemble.OwnAddresses(); err != nil {
		return diff.Moment{}, err
	}
	options.APIServers = sy.apiServers()
	now := sy.loop.Status()
	answer := diff.Answer{
		Version: sy.env.base.Version, Revision: m.Applied.Revision, Known: m.Applied.Known,
		Config: m.Applied.Config, LuaBuild: m.Applied.LuaBuild, Schema: m.Applied.Schema,
		StateBytes: m.Applied.StateBytes, MemoryRefused: m.Applied.MemoryRefused,
		Pointers: m.Applied.Pointers, Bodies: m.Applied.Bodies, Identities: diff.Identities(m.Identities),
		Options: diff.Options{Options: options}, Layout: f.layout, Foresee: sy.translator.effective,
		IngressNginx: sy.env.config.Compat.IngressNginx, IngressClasses: sy.env.config.IngressClasses,
		Resolutions: m.Resolutions, Verdicts: m.Verdicts, StateDir: sy.env.config.StateDir, LastGood: sy.env.paths.LastGood,
		Providers: sy.inputs.issuers.Known(), Manifests: sy.env.config.Manifests, Objects: now.Objects,
	}
	sy.addLayerFolders(&answer)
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

// addExtraSources adds the inputs that do not come from the main cluster: plugins, additional clusters and ACME certificates.
// For plugins and certificates it only names the folders, because `headgate diff` reads them itself.
func (sy *syncer) addLayerFolders(answer *diff.Answer) {
	answer.PluginDir = sy.env.config.PluginDir
	if objects := answer.Objects; objects != nil {
		answer.Clusters = objects.Clusters
		answer.ClusterTestNetworks = objects.ClusterTestNetworks
	}
	if sy.components.servesACME {
		answer.ACMEDir = sy.env.paths.ACME
	}
}
