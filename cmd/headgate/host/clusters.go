package host

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/component/clusters"
)

func newClusters() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:   "clusters",
		Short: "Show the clusters behind the gateway, and move traffic between them",
		Long: `clusters shows each cluster of the configuration: its share of the traffic, the state of its API server, and the
Services that it cannot serve. The primary cluster owns the routes, and the other clusters add endpoints to them.

A cluster is in use if it has a share of the traffic or is a standby. A missing Service does not change the exit code,
because the other clusters in use take over its share.

Exit codes:
  0  success
  1  the primary cluster or a cluster in use has an error, or another host does not apply the same shares
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate clusters
  headgate clusters shift green=10
  headgate clusters -o json | jq '.clusters[] | {name, missing}'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			overview, err := callAPI[clusters.Overview](cmd, admin.Request{Path: "/clusters"})
			if err != nil {
				return err
			}
			faults := clusterFaults(overview, func(c clusters.Details) bool { return c.InUse || c.Home })
			return cli.PrintWithFaults(cmd, output, overview, text.Clusters, faults)
		},
	}
	cmd.AddCommand(newClustersShiftCommand(), newClustersHomeCommand(), newClustersWaitCommand())
	return withCallFlags(cmd, &output)
}

func clusterFaults(overview clusters.Overview, isRelevant func(clusters.Details) bool) (faults int) {
	for _, cluster := range overview.Clusters {
		if isRelevant(cluster) {
			faults += len(cluster.Problems)
		}
	}
	for _, host := range overview.Hosts {
		if host.Error != "" {
			faults++
		}
	}
	return faults
}

func newClustersShiftCommand() *cobra.Command {
	output := cli.TextOutput
	var shift clusters.Shift
	cmd := &cobra.Command{
		Use:   "shift CLUSTER=PERCENT|standby...",
		Short: "Change the clusters' shares of the traffic on all hosts",
		Long: `shift gives the named clusters a percentage of the new traffic. The other clusters divide the rest in their present
proportions. A standby gets the traffic of a Service only while no cluster with a share has a healthy endpoint for it.

The shift applies to all hosts of the group, survives restarts, and overrides the weights in headgate.yaml until you run
--reset. It needs no API server. Open connections and sticky sessions stay where they are. A shift without --namespace
also ends the shifts of single namespaces.

Exit codes:
  0  the shift is in force on all hosts
  1  refused; or in force, but a cluster in use has an error or a host did not follow
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate clusters shift green=10
  headgate clusters shift green=100 --namespace shop
  headgate clusters shift green=100 blue=standby
  headgate clusters shift --reset`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("namespace") && shift.Namespace == "" {
				return cli.UsageError(errors.New("--namespace is empty: write a namespace, or leave the flag out to shift all traffic"))
			}
			if err := parseShares(args, &shift); err != nil {
				return cli.UsageError(err)
			}
			overview, err := callAPI[clusters.Overview](cmd, admin.Request{Method: http.MethodPost, Path: "/clusters/shift", Body: shift})
			if err != nil {
				return err
			}
			faults := clusterFaults(overview, func(c clusters.Details) bool { return c.InUse })
			return cli.PrintWithFaults(cmd, output, overview, text.ClustersShifted, faults)
		},
	}
	flags := cmd.Flags()
	flags.StringVarP(&shift.Namespace, "namespace", "n", "", "shift only the Services of this `namespace`")
	flags.BoolVar(&shift.Reset, "reset", false,
		"return to the weights in headgate.yaml; with --namespace, return to the shares of all other namespaces")
	flags.BoolVar(&shift.Force, "force", false, "shift even if a Service would lose all endpoints, or a host cannot apply the new shares")
	return withCallFlags(cmd, &output)
}

func parseShares(args []string, shift *clusters.Shift) error {
	hasShares := len(args) > 0
	hasBothOrNeither := shift.Reset == hasShares
	if hasBothOrNeither {
		return errors.New("write either shares such as green=10, or --reset")
	}
	shift.Percent = map[string]int{}
	seen := map[string]bool{}
	for _, arg := range args {
		name, value, _ := strings.Cut(arg, "=")
		percent, err := strconv.Atoi(strings.TrimSuffix(value, "%"))
		isPercentage := err == nil && percent >= 0 && percent <= 100
		switch {
		case seen[name]:
			return fmt.Errorf("cluster %q is named twice: give it one share", name)
		case name != "" && value == "standby":
			shift.Standby = append(shift.Standby, name)
		case name == "" || !isPercentage:
			return fmt.Errorf("%q is not a share: write a whole percentage from 0 to 100 as in green=10, or blue=standby", arg)
		default:
			shift.Percent[name] = percent
		}
		seen[name] = true
	}
	return nil
}
