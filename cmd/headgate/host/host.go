// Package host has the commands that need an edge host, and therefore Linux. It only parses flags, calls other packages and prints
// their results. Each command has its own file.
package host

import (
	"context"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/daemon"
	"headgate/gateway/admission"
)

// Commands returns the host commands. A new command also needs an entry in commandGroups of the package cli.
func Commands() []*cobra.Command {
	return []*cobra.Command{
		newInit(), newJoin(), newWebhook(), newScrapeConfig(), newCheck(), newDoctor(),
		newStatus(), newTop(), newDashboard(), newExplain(), newReach(), newSupportBundle(),
		cli.WithListVerb(newRoutes()), cli.WithListVerb(newBackends()), cli.WithListVerb(newServices()), cli.WithListVerb(newGateways()),
		cli.WithListVerb(newCertificates()), cli.WithListVerb(newVIP()), cli.WithListVerb(newMembers()), cli.WithListVerb(newClusters()),
		newReload(), newDrain(), newUndrain(), newBGP(), newGossip(), newAccept(), newLogLevel(), newToken(), newBackup(), newRestore(),
		newApply(), newGet(), newDelete(), newRollback(), newDiff(), newRender(), newPlugin(),
		newRun(), newProxy(), newStream(), newDev(),
	}
}

// Machine implements workstation.Machine. Through that interface, the commands that also run on a workstation, such as lint, use the nginx
// and the daemon of this host.
type Machine struct{}

// WithProxy starts a temporary nginx, and passes it to use.
func (Machine) WithProxy(ctx context.Context, c config.Config, use func(admission.Proxy)) error {
	return daemon.WithProxy(ctx, c, cli.Version(), use)
}

// WithActiveHome returns c with the home cluster that the daemon really uses. With several clusters, the home defines the routes.
func (Machine) WithActiveHome(cmd *cobra.Command, c config.Config) config.Config {
	return withActiveHome(cmd, c)
}

// RunningHome asks the daemon for the name of its home cluster. It returns "" if the daemon does not respond or has no home cluster.
func (Machine) RunningHome(ctx context.Context, c config.Config) string {
	status, _ := admin.FetchStatus(ctx, c.RuntimeDir) // without a daemon, the status lists no clusters
	for _, cluster := range status.Clusters {
		if cluster.Home {
			return cluster.Name
		}
	}
	return ""
}
