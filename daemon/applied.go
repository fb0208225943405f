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
	loopState, err := sy.loop.CurrentState(ctx)
	if err != nil {
		return diff.DaemonState{}, err
	}
	active := sy.env.active.Load()
	options := active.options
	// Backends must not use the addresses of this host or of the API servers, so the repeated build needs them too.
	options.OwnAddresses, err = assemble.OwnAddresses()
	if err != nil {
		return diff.DaemonState{}, err
	}
	options.APIServers = sy.apiServers()
	options.OnHosts.Local = assemble.LocalAddresses(&options, options.OwnAddresses)
	loopStatus := sy.loop.Status()
	inNginx := &loopState.Applied
	response := diff.Applied{
		Version: sy.env.baseStatus.Version,

		Revision:        inNginx.Revision,
		Known:           inNginx.Known,
		Config:          inNginx.Config,
		LuaBuild:        inNginx.LuaBuild,
		Schema:          inNginx.Schema,
		StateBytes:      inNginx.StateBytes,
		MemoryRefused:   inNginx.DictWasFull,
		Pointers:        inNginx.Pointers,
		BodySizesByHash: inNginx.Bodies,
		Identities:      diff.Identities(loopState.Identities),

		Options:         diff.Options{Options: options},
		Layout:          active.layout,
		PreviewSettings: sy.translator.previewConfigMaps,
		IngressNginx:    sy.env.config.Compat.IngressNginx,
		IngressClasses:  sy.env.config.IngressClasses,
		StateDir:        sy.env.config.StateDir,
		LastGoodFile:    sy.env.paths.LastGood,
		Manifests:       sy.env.config.Manifests,

		Objects:            loopStatus.Objects,
		BuilderState:       sy.builderState.Load(),
		Resolutions:        loopState.Resolutions,
		HealthCheckResults: loopState.Verdicts,
		Providers:          sy.inputs.issuers.Known(),
	}
	sy.addExtraSources(&response)
	if build := loopStatus.Result; build != nil {
		response.PodReachability = build.Reachability
		response.Streams = build.Model.Streams
		response.Leases = build.Leases
		response.RefusedPorts = build.RefusedPorts
		response.TakenUDP = build.TakenUDP
	}
	for _, p := range loopState.Problems {
		response.Problems = append(response.Problems, assemble.Problem(p))
	}
	return diff.DaemonState{Summary: response, State: loopState.State}, nil
}

// Only the folders of plugins and certificates are named, because `headgate diff` reads them itself.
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
