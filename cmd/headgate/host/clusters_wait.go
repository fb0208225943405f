package host

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/component/clusters"
)

func newClustersWaitCommand() *cobra.Command {
	output := cli.TextOutput
	var timeout, sessionIdle time.Duration
	cmd := &cobra.Command{
		Use:               "wait CLUSTER",
		Short:             "Wait until no host sends traffic to a cluster",
		ValidArgsFunction: cli.CompleteArgs(clusterNames),
		Long: `wait returns when a cluster has drained on all hosts of the group, so that you can shut it down. Until then, it prints
what is left: requests in flight, WebSockets, TCP connections, UDP flows, and recent requests of sticky sessions. Last,
it waits for the proxy's idle keepalive connections to time out, which takes a second by default. Health checks do not
count. A host that cannot be asked does not count as drained.

It fails at once if the cluster still has a share of the traffic, or is the primary cluster and serves some Services alone.

Exit codes:
  0  the cluster has drained
  1  the timeout has passed, or the cluster still gets new traffic
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate clusters wait blue
  headgate clusters wait blue --timeout 2h --session-idle 30m`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if timeout <= 0 || sessionIdle < 0 {
				return cli.UsageError(errors.New("--timeout must be positive, and --session-idle must not be negative: write a time such as 10m"))
			}
			path := fmt.Sprintf("/clusters/%s/drain?sessionIdleSeconds=%.0f", url.PathEscape(args[0]), math.Ceil(sessionIdle.Seconds()))
			fetch := func() (clusters.Drain, error) { return callAPI[clusters.Drain](cmd, admin.Request{Path: path}) }
			drain, err := clusters.AwaitDrain(cmd.Context(), timeout, fetch, newDrainProgressPrinter(cmd.ErrOrStderr()))
			if err != nil {
				return err
			}
			hostsWithTraffic := len(remainingTraffic(drain))
			return cli.PrintWithFaults(cmd, output, drain, printClusterDrain, hostsWithTraffic)
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "give up after this `time`")
	cmd.Flags().DurationVar(&sessionIdle, "session-idle", time.Minute,
		"treat a sticky session as ended after it has been idle for this `time`")
	return withCallFlags(cmd, &output)
}

func newDrainProgressPrinter(w io.Writer) func(clusters.Drain) {
	printed := ""
	return func(drain clusters.Drain) {
		if left := strings.Join(remainingTraffic(drain), "\n"); left != "" && left != printed {
			fmt.Fprintln(w, left)
			printed = left
		}
	}
}

func remainingTraffic(drain clusters.Drain) []string {
	var lines []string
	for _, host := range drain.Hosts {
		if len(host.Left) > 0 {
			lines = append(lines, host.Name+": "+strings.Join(host.Left, "; "))
		}
	}
	return lines
}

func printClusterDrain(w io.Writer, drain clusters.Drain) error {
	if drain.Drained {
		return cli.LinePrinter("cluster %s has drained on all hosts", drain.Cluster)(w)
	}
	remaining := strings.Join(remainingTraffic(drain), "\n  ")
	return cli.LinePrinter("cluster %s has not drained in time:\n  %s", drain.Cluster, remaining)(w)
}
