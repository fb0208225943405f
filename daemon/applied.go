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
func (sy *syncer) appliedState(ctx context.Context) (diff.DaemonState, error) {
	ctx, cancel := context.WithTimeout(ctx, appliedTimeout)
	defer cancel()
	// Get a consistent copy of the reconcile loop's state, taken between two passes.
	loopState, err := sy.loop.CurrentState(ctx)
	if err != nil {
		return diff.DaemonState{}, err
	}
	active := sy.env.active.Load()
	options := active.options
	// Backends must not use the addresses of this host or of the API servers, so the repeated build needs them too.
	if options.OwnAddresses, err = assemble.OwnAddresses(); err != nil {
		return diff.DaemonState{}, err
	}
	options.APIServers = sy.apiServers()
	loopStatus := sy.loop.Status()
	// Pointers maps the name of each object in nginx to its content hash, and Bodies maps each hash to a size.
	// Resolutions are DNS results, and Verdicts are the results of the active health checks.
	response := diff.Applied{
		Version: sy.env.base.Version, Revision: loopState.Applied.Revision, Known: loopState.Applied.Known,
		Config: loopState.Applied.Config, LuaBuild: loopState.Applied.LuaBuild, Schema: loopState.Applied.Schema,
		StateBytes: loopState.Applied.StateBytes, MemoryRefused: loopState.Applied.MemoryRefused,
		Pointers: loopState.Applied.Pointers, Bodies: loopState.Applied.Bodies, Identities: diff.Identities(loopState.Identities),
		Options: diff.Options{Options: options}, Layout: active.layout, PreviewSettings: sy.translator.previewConfigMaps,
		IngressNginx: sy.env.config.Compat.IngressNginx, IngressClasses: sy.env.config.IngressClasses,
		Resolutions: loopState.Resolutions, Verdicts: loopState.Verdicts, StateDir: sy.env.config.StateDir, LastGood: sy.env.paths.LastGood,
		Providers: sy.inputs.issuers.Known(), Manifests: sy.env.config.Manifests, Objects: loopStatus.Objects,
	}
	sy.addExtraSources(&response)
	// Add the facts that only this host knows.
	if build := loopStatus.Result; build != nil {
		response.Ways = build.Ways                 // how it reaches the pods
		response.Streams = build.Model.Streams     // its TCP and UDP services
		response.Leases = build.Leases             // the addresses that are assigned from pools
		response.RefusedPorts = build.RefusedPorts // the ports that it cannot open
		response.TakenUDP = build.TakenUDP         // the UDP ports that other programs have bound
	}
	for _, p := range loopState.Problems {
		response.Problems = append(response.Problems, assemble.Problem(p))
	}
	return diff.DaemonState{Answer: response, State: loopState.State}, nil
}

// addExtraSources adds the inputs that do not come from the main cluster: plugins, additional clusters and ACME certificates.
// For plugins and certificates it only names the folders, because `headgate diff` reads them itself.
func (sy *syncer) addExtraSources(response *diff.Applied) {
	response.PluginDir = sy.env.config.PluginDir
	if objects := response.Objects; objects != nil {
		response.Clusters = objects.Clusters
		response.ClusterTestNetworks = objects.ClusterTestNetworks
	}
	if sy.components.servesACME {
		response.ACMEDir = sy.env.paths.ACME
	}
}
