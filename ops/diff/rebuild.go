package diff

import (
	"context"
	"slices"
	"time"

	"headgate/api/diffreport"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/luapush"
)

// Rebuild repeats the daemon's last build with other options and objects. The options must include the values of the ingress-nginx
// ConfigMap.
func (s DaemonState) Rebuild(
	ctx context.Context, options compose.Options, objects *snapshot.Snapshot, proxy *luapush.Client,
) *compose.Result {
	inputs := s.Summary
	options.OwnAddresses, options.APIServers = inputs.Options.OwnAddresses, inputs.Options.APIServers
	if slices.Equal(options.OnHosts.Published, inputs.Options.OnHosts.Published) {
		options.OnHosts = inputs.Options.OnHosts
	}
	inputs.Options = Options{Options: options}
	inputs.PreviewSettings = nil // It would replace the options by those of the running configuration.
	c := comparison{current: inputs, daemon: inProcessDaemon{Client: proxy, state: s.State}, report: &diffreport.Report{}}
	return c.build(ctx, c.withDaemonLookups(objects), time.Now())
}
