package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/vipclient"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/config"
	"headgate/ops/connections"
	"headgate/vip/speaker"
)

func newDrain() *cobra.Command {
	wait := time.Minute
	var order vipclient.Order
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Move the clients to the other hosts, for maintenance",
		Long: `drain moves all VIPs from this host to other hosts, and waits until they have taken over. No connection is refused. A
drained host takes a VIP only if no other host can serve it. The host stays drained until you run 'headgate undrain'
or reboot it, even if the VIP process restarts.

If every host that could take a VIP has a worse grade than this one, for example because it serves an outdated state,
drain waits up to 15 s for one to recover. It then fails and changes nothing, unless you pass --force.

With vip.hook, drain also waits until the new owner's hook has moved the floating IPs. If that takes longer than
vip.hookTimeout, drain fails, and this host takes the VIPs back and keeps serving.

With publish.hosts, this host's address leaves the statuses. Clients keep coming until external-dns has followed, and
the TTL of the records has passed.

drain then waits up to --wait for open connections to close, and prints how many are left. If the kernel supports it,
the new owner forwards these connections to this host, until vip.keepFlows cuts them. The host counts as drained even if
connections are left.` + exitCodesOfVIPCommands,
		Example: `  headgate drain && systemctl restart headgate-proxy && headgate undrain
  headgate drain --wait 0s`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if wait < 0 {
				return cli.UsageError(errors.New("--wait is negative: write a time such as 1m, or 0s to skip the wait"))
			}
			c, err := runningConfig(cmd)
			if err != nil {
				return err
			}
			if err := sendVIPCommand(cmd, c, "drain", order); err != nil {
				return err
			}
			return awaitConnections(cmd, c, wait)
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cmd.Flags().DurationVar(&wait, "wait", wait, "`time` to wait until connections have ended; 0s does not wait")
	cmd.Flags().BoolVar(&order.Force, "force", false, "hand the VIPs over even to a host with a worse grade")
	return cmd
}

func awaitConnections(cmd *cobra.Command, c config.Config, timeout time.Duration) error {
	status, err := vipclient.FetchStatus(cmd.Context(), vipclient.PathsOf(c))
	if err != nil {
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
	}
	note, keepsClients := text.DrainedAddresses(c, status)
	if note != "" {
		_, _ = fmt.Fprintln(cmd.OutOrStdout(), note) // The host is drained even if the output is broken.
	}
	if keepsClients && !c.UsesVIPs() {
		return nil
	}
	target := "the VIPs"
	if !c.UsesVIPs() {
		target = "this host"
	}
	for _, v := range status.VIPs {
		if string(v.Owner) == string(status.Host) {
			return nil // this host still owns a VIP and gets new connections, so waiting is pointless
		}
	}
	if cutsConnections(status) && timeout > time.Duration(c.VIP.KeepFlows) {
		_, _ = fmt.Fprintf(cmd.OutOrStdout(), // if the output is broken, End reports the error
			"connections are cut after %s, before --wait ends; to let them last longer next time, raise vip.keepFlows\n", c.VIP.KeepFlows)
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	progress := newDrainProgress(cmd)
	var counts connections.Counts
	stillOpen, err := progress.Wait(ctx, func() (_ int, err error) {
		counts, err = connections.Count(c)
		return counts.Open, err
	})
	switch {
	case err != nil:
		return cli.Failed(err)
	case stillOpen == 0 && counts.Cut > 0:
		err = progress.End("no connection to the VIPs is open; %d were cut when their VIP left this host (vip.keepFlows)", counts.Cut)
	case stillOpen == 0:
		err = progress.End("no connection to %s is open", target)
	case cmd.Context().Err() != nil:
		return cli.Failed(errors.New("interrupted; the host stays drained"))
	default:
		err = progress.End("%d connections to %s are still open after %s; the host is drained nevertheless", stillOpen, target, timeout)
	}
	return cli.Failed(err)
}

// cutsConnections reports whether vip.keepFlows ends the connections of any VIP. It does not with BGP, or after a fault.
func cutsConnections(s vipclient.Status) bool {
	return slices.ContainsFunc(s.VIPs, func(v speaker.VIPStatus) bool { return !v.Mode.BGP() && !v.KeepsConnections })
}

func newDrainProgress(cmd *cobra.Command) text.Progress {
	return text.Progress{W: cmd.OutOrStdout(), Overwrite: isTerminalOutput(cmd)}
}

func newUndrain() *cobra.Command {
	return forwardToVIPProcess(&cobra.Command{
		Use:   "undrain",
		Short: "Put this host back into service",
		Long: `undrain ends 'headgate drain' and 'headgate vip release'. VIPs that prefer this host come back after their preempt
delay.` + exitCodesOfVIPCommands,
		Example: `  headgate undrain`,
		Args:    cobra.NoArgs,
	}, "undrain")
}
