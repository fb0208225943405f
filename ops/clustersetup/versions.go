package clustersetup

import (
	"context"

	"headgate/sync/source/kubewatch"
)

// warnAboutVersions never stops the setup, because most features also work outside the supported versions.
func (c *Cluster) warnAboutVersions(ctx context.Context) {
	server, err := c.client.Discovery().ServerVersion()
	if err != nil {
		return // the next request reports a server that does not respond
	}
	warnings := []kubewatch.VersionWarning{kubewatch.KubernetesVersions().Check(server.GitVersion), kubewatch.CheckGatewayAPI(ctx, c.client)}
	for _, warning := range warnings {
		if warning.Message != "" {
			c.say("WARNING", "%s; %s", warning.Message, warning.Fix)
		}
	}
}
