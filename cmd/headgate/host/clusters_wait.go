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

// drainPollInterval is slightly longer than one second, the interval at which nginx's workers report their requests.
const drainPollInterval = 1200 * time.Millisecond

func newClustersWaitCommand() *cobra.Command {
	output := cli.TextOutput
	var timeout, sessionIdle time.Duration
	cmd := &cobra.Command{
		Use:   "wait CLUSTER",
		Short: "Wait until no host sends traffic to a cluster",
		Long: `wait returns when a cluster has drained on all hosts of the group, so that you can shut it down. Until then, it prints
what is left: requests in flight, WebSockets, TCP connections, UDP flows, and recent requests of sticky sessions. Last,
it waits for the proxy's idle keepalive connections to time out, which takes a second by default. Health checks do not
count. A host that cannot be asked does not count as drained.

It fails at once if the cluster still has a share of the traffic, or is the home and serves some Services alone.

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
			drain, err := awaitClusterDrain(cmd, timeout, func() (clusters.Drain, error) {
				return callAPI[clusters.Drain](cmd, admin.Request{Path: path})
			})
			if err != nil {
				return err
			}
			hostsWithTraffic := len(remainingTraffic(drain)) // the command exits with 1 if there are any
			return cli.PrintWithFaults(cmd, output, drain, printClusterDrain, hostsWithTraffic)
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "give up after this `time`")
	cmd.Flags().DurationVar(&sessionIdle, "session-idle", time.Minute, "sticky sessions count until they have been idle for this `time`")
	return withCallFlags(cmd, &output)
}

// awaitClusterDrain polls the daemon until the cluster has drained or the timeout has passed, and returns the last response. The
// cluster must appear drained in two consecutive responses, because one response can miss a request that has just begun.
func awaitClusterDrain(cmd *cobra.Command, timeout time.Duration, fetch func() (clusters.Drain, error)) (clusters.Drain, error) {
	deadline := time.Now().Add(timeout)
	// The first response is not printed, because it overstates the traffic. The first call only asks nginx's workers to list their idle
	// keepalive connections. Until they have done so, a second later, those connections count as busy.
	last, err := fetch()
	if err != nil {
		return last, err
	}
	printed := ""
	for {
		select {
		case <-cmd.Context().Done():
			return last, fmt.Errorf("wait for cluster %s: %w", last.Cluster, cmd.Context().Err())
		case <-time.After(drainPollInterval):
		}
		drain, err := fetch()
		isConfirmed := drain.Drained && last.Drained
		hasTimedOut := !drain.Drained && time.Now().After(deadline)
		if err != nil || isConfirmed || hasTimedOut {
			return drain, err
		}
		left := strings.Join(remainingTraffic(drain), "\n")
		if left != "" && left != printed {
			fmt.Fprintln(cmd.ErrOrStderr(), left)
			printed = left
		}
		last = drain
	}
}

// remainingTraffic returns one line for each host that still has traffic to the cluster.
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
