package daemon

import (
	"context"
	"time"

	"headgate/api/admin"
	"headgate/ops/diff"
	"headgate/sync/assemble"
)

// appliedStateTimeout limits the wait for the reconcile loop, which cannot respond while it reloads nginx. The limit is shorter than the
// client's timeout, so that the client gets an error message.
const appliedStateTimeout = admin.AppliedStateTimeout - 10*time.Second

// appliedState returns the configuration that nginx currently serves, together with all inputs from which it was built.
// `headgate diff` repeats the build with changed objects, and compares the results.
func (sy *syncer) appliedState(ctx context.Context) (diff.DaemonState, error) {
	ctx, cancel := context.WithTimeout(ctx, appliedStateTimeout)
	defer cancel()
	// Get a consistent copy of the reconcile loop's state, taken between two passes.
	loopState, err := sy.loop.CurrentState(ctx)
	if err != nil {
		return diff.DaemonState{}, err
	}
	active := sy.env.active.Load() // the effective configuration; sy.env.config is headgate.yaml as it was at startup
	options := active.options
	// Backends must not use the addresses of this host or of the API servers, so the repeated build needs them too.
	options.OwnAddresses, err = assemble.OwnAddresses()
	if err != nil {
		return diff.DaemonState{}, err
	}
	options.APIServers = sy.apiServers()
	loopStatus := sy.loop.Status()
	inNginx := &loopState.Applied
	response := diff.Applied{
		Version: sy.env.baseStatus.Version,

		// The state of nginx.
		Revision:        inNginx.Revision,
		Known:           inNginx.Known,                         // false if the daemon does not know what nginx holds
		Config:          inNginx.Config,                        // the metadata of nginx.conf
		LuaBuild:        inNginx.LuaBuild,                      // identifies the Lua code that nginx runs
		Schema:          inNginx.Schema,                        // the format version of the pushed objects
		StateBytes:      inNginx.StateBytes,                    // the size of the shared dict for the pushed objects
		MemoryRefused:   inNginx.DictWasFull,                   // the last push did not fit into that dict
		Pointers:        inNginx.Pointers,                      // the content hash of each object, by name
		BodySizesByHash: inNginx.Bodies,                        // the size of each object, by hash
		Identities:      diff.Identities(loopState.Identities), // TLS settings for backends

		// The host's configuration.
		Options:         diff.Options{Options: options},
		Layout:          active.layout,
		PreviewSettings: sy.translator.previewConfigMaps,
		IngressNginx:    sy.env.config.Compat.IngressNginx,
		IngressClasses:  sy.env.config.IngressClasses,
		StateDir:        sy.env.config.StateDir,
		LastGoodFile:    sy.env.paths.LastGood, // where the last valid version of each object is stored
		Manifests:       sy.env.config.Manifests,

		// The other inputs of the build.
		Objects:            loopStatus.Objects,
		Resolutions:        loopState.Resolutions,     // DNS results
		HealthCheckResults: loopState.Verdicts,        // results of the active health checks
		Providers:          sy.inputs.issuers.Known(), // the discovered OpenID Connect providers
	}
	sy.addExtraSources(&response)
	// Add the facts that only this host knows.
	if build := loopStatus.Result; build != nil {
		response.PodReachability = build.Reachability // how it reaches the pods
		response.Streams = build.Model.Streams        // its TCP and UDP services
		response.Leases = build.Leases                // the addresses that are assigned from pools
		response.RefusedPorts = build.RefusedPorts    // the ports that it cannot open
		response.TakenUDP = build.TakenUDP            // the UDP ports that other programs have bound
	}
	for _, p := range loopState.Problems {
		response.Problems = append(response.Problems, assemble.Problem(p))
	}
	return diff.DaemonState{Summary: response, State: loopState.State}, nil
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
