package host

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/loglevel"
	"headgate/api/vipclient"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/config"
	"headgate/daemon/vipd"
	"headgate/internal/health"
	"headgate/internal/logqueue"
	"headgate/internal/realtime"
	"headgate/ops/acceptedconfig"
)

func newVIP() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "vip",
		Short: "Show and move the group's virtual IP addresses (VIPs)",
		Long: `Each VIP has one owner among the edge hosts of the group. If the owner fails, another edge host takes over.
'headgate vip run' is the process that does this. It needs neither the daemon nor the cluster, and
asks the proxy on this host whether it can serve. The other commands talk to that process.

A VIP is configured in headgate.yaml:

  gossip:
    members: [192.0.2.11, 192.0.2.12]
    keyFile: /etc/headgate/gossip.key
  vip: {interface: eth0, addresses: [192.0.2.10]}`,
	}
	cmd.AddCommand(newVIPRun(), newVIPStatus(), newVIPMove(), newVIPRelease(), newVIPCleanup(), newVIPConfigured(), newVIPSaveConfig())
	return cli.RunAs(cmd, newVIPStatus())
}

func newVIPRun() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the process that manages VIPs and routes to pods",
		Long: `run shares the VIPs of the configuration with the hosts in gossip.members, until SIGTERM or SIGINT. Then it hands
them over, without refusing a connection. Addresses that no other host could take stay in the kernel for a minute, for the next start.

It also keeps the routes to pods that the daemon asks for, and so runs on hosts without a VIP, too. The routes stay when it stops.

If the configuration file is invalid, the process starts with the configuration that the daemon accepted last.

It needs the capabilities NET_ADMIN and NET_RAW, and SYS_NICE for the real-time scheduler (vip.realtime).

Exit codes:
  0  stopped by a signal
  1  something failed; see the output
  3  invalid usage or configuration`,
		Example: `  headgate vip run --config /etc/headgate/headgate.yaml
  headgate vip run --set vip.interface=eth0 --set vip.addresses=192.0.2.10`,
		Args: cobra.NoArgs,
		RunE: serveAs(vipUnit(), runVIP),
	}
	cli.AddConfigFlags(cmd, "state-dir", "runtime-dir", "log-level", "log-format")
	return cmd
}

// If the file is invalid, fileErr says why, and c comes from the daemon's copy of the last valid configuration. The daemon has fewer
// privileges than the VIP process, and must not be able to control that process by editing the copy. ignoredKeysWarning names the settings
// that were overridden for that reason.
func loadVIPConfig(cmd *cobra.Command) (c config.Config, ignoredKeysWarning string, fileErr, err error) {
	c, fileErr, err = configLoader(cmd).ForStart(config.SourceOptional)
	if fileErr != nil {
		c, ignoredKeysWarning = configLoader(cmd).TrustedByVIP(c)
	}
	return c, ignoredKeysWarning, fileErr, err
}

func runVIP(cmd *cobra.Command, _ []string) error {
	c, ignoredKeysWarning, fileErr, err := loadVIPConfig(cmd)
	if err != nil {
		return err
	}
	var queue logqueue.Queue
	defer queue.Flush()
	log, level, err := newQueuedLogger(c.Log, cmd.ErrOrStderr(), &queue)
	if err != nil {
		return cli.UsageError(err)
	}
	acceptedconfig.LogRefused(log, fileErr)
	// Only a host that has VIPs, or may get some from an address pool, needs the real-time scheduler to send its heartbeats on time.
	if c.VIP.Realtime && c.UsesVIPs() {
		if err := realtime.Enable(); err != nil {
			log.Warn("without the real-time scheduler a busy host may be taken for a dead one: give the process CAP_SYS_NICE, "+
				"or write vip.realtime: false", "err", err)
		}
	}
	process, err := vipd.New(cmd.Context(), c, cli.Version(), log)
	if err != nil {
		return cli.Failed(err)
	}
	process.LogLevel = loglevel.Handler(level, log)
	log.Info("the VIP process starts", "version", cli.Version(), "scheduler", realtime.Scheduler())
	if ignoredKeysWarning != "" {
		log.Error("a part of the last good configuration is not used", "err", ignoredKeysWarning)
		process.ConfigFaults = append(process.ConfigFaults, ignoredKeysWarning)
	}
	process.Reread = func() (config.Config, error) {
		next, _, _, err := loadVIPConfig(cmd)
		return next, err
	}
	err = process.Run(cmd.Context())
	if errors.Is(err, vipd.ErrStartOver) {
		log.Info("the VIP process starts over", "reason", err)
		return runVIP(cmd, nil)
	}
	if err != nil {
		return cli.Failed(err)
	}
	log.Info("the VIP process stopped")
	return nil
}

func newVIPStatus() *cobra.Command {
	format := cli.TextOutput
	watch := false
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the owner of each VIP, and the state of the other edge hosts",
		Long: `status shows the owner of each VIP and the reason, the heartbeats of the other edge hosts, and the latest changes.
The term of a VIP rises with each new owner. Faults are printed first.

Exit codes:
  0  no faults
  1  this host or another edge host needs attention; the reason is printed
  2  the VIP process does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate vip status
  headgate vip status --watch
  headgate vip status -o json | jq '.vips[] | {name, owner, term}'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := runningConfig(cmd)
			if err != nil {
				return err
			}
			if watch {
				return watchVIP(cmd, vipclient.PathsOf(c), format)
			}
			status, err := vipclient.FetchStatus(cmd.Context(), vipclient.PathsOf(c))
			if err != nil {
				return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
			}
			// The file may have been edited since the process started.
			if status.NeedsRestartFor(c) {
				restartNeeded := health.New(health.VIPRestartNeeded,
					"the VIP process was started before a VIP or a group was configured: run 'systemctl restart headgate-vip'")
				status.Conditions = append(status.AllConditions(), restartNeeded)
				status.Degraded = status.Conditions.Messages()
			}
			return cli.PrintWithFaults(cmd, format, status, text.VIPStatus, len(status.Degraded))
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &format)
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every second until interrupted; with -o json, one line each time")
	return cmd
}

const clearScreen = "\x1b[H\x1b[2J"

func watchVIP(cmd *cobra.Command, paths vipclient.Paths, format cli.OutputFormat) error {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	if format == cli.JSONOutput {
		format = cli.JSONLine
	}
	w := cmd.OutOrStdout()
	for {
		if format == cli.TextOutput {
			_, _ = io.WriteString(w, clearScreen) // the next write reports the error
		}
		// Errors are ignored once the context has ended, because the user has then interrupted the command.
		s, err := vipclient.FetchStatus(cmd.Context(), paths)
		if err == nil {
			err = cli.PrintResult(w, format, s, text.VIPStatus)
		} else if cmd.Context().Err() == nil {
			_, err = fmt.Fprintln(w, err) // keep watching: the process may come back
		}
		if err != nil && cmd.Context().Err() == nil {
			return cli.Failed(err)
		}
		select {
		case <-cmd.Context().Done():
			return nil
		case <-ticker.C:
		}
	}
}

const exitCodesOfVIPCommands = `

Exit codes:
  0  done
  1  not done; the reason is printed
  2  the VIP process does not respond, or this user has no access to it
  3  invalid usage or configuration`

func newVIPMove() *cobra.Command {
	return forwardToVIPProcess(&cobra.Command{
		Use:               "move VIP HOST",
		Short:             "Move a VIP to another host, without refusing a connection",
		ValidArgsFunction: cli.CompleteArgs(vipNames, memberNames),
		Long: `move asks the owner of the VIP, this host or another, to give it to HOST, and waits until it is there. HOST keeps it for
as long as it can serve it, even if another host has a higher priority. VIP is a name or an address.` + exitCodesOfVIPCommands,
		Example: `  headgate vip move 192.0.2.10 edge2`,
		Args:    cli.RequireArgs("VIP", "HOST"),
	}, "move")
}

func newVIPRelease() *cobra.Command {
	return forwardToVIPProcess(&cobra.Command{
		Use:               "release VIP",
		Short:             "Give up a VIP on this host",
		ValidArgsFunction: cli.CompleteArgs(vipNames),
		Long: `release gives the VIP to another host, or to nobody if no other host can serve it. This host does not take it again
until 'headgate undrain', a 'headgate vip move' to it, or a restart of its VIP process.` + exitCodesOfVIPCommands,
		Example: `  headgate vip release 192.0.2.10`,
		Args:    cli.RequireArgs("VIP"),
	}, "release")
}

func sendVIPCommand(cmd *cobra.Command, c config.Config, name string, order vipclient.Order) error {
	message, err := vipclient.Command(cmd.Context(), vipclient.PathsOf(c), name, order)
	if errors.Is(err, vipclient.ErrRefused) {
		return cli.Failed(err)
	}
	if err != nil {
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), message)
	return err
}

func forwardToVIPProcess(cmd *cobra.Command, name string) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		c, err := runningConfig(cmd)
		if err != nil {
			return err
		}
		var order vipclient.Order
		if len(args) > 0 {
			order.VIP = args[0]
		}
		if len(args) > 1 {
			order.Host = args[1]
		}
		return sendVIPCommand(cmd, c, name, order)
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	return cmd
}

func newVIPCleanup() *cobra.Command {
	removeRoutes := false
	cmd := &cobra.Command{
		Use:   "cleanup",
		Short: "Remove the VIPs from this host after its VIP process died (for ExecStopPost)",
		Long: `cleanup removes the addresses that a crashed VIP process has left in the kernel. It keeps them on the loopback
interface for vip.keepFlows, so that open connections continue if the process restarts at once. If no other host can
take the addresses, cleanup leaves them in place, so that a restart causes no outage. It does nothing while the VIP
process is running.

The routes to pods and the rules of TCP and UDP services stay, because traffic uses them.
--routes removes them and all addresses at once; the package does that when it is removed.`,
		Example: `  ExecStopPost=/usr/bin/headgate vip cleanup
  systemctl stop headgate-vip && headgate vip cleanup --routes`,
		Args: cobra.NoArgs,
		RunE: runAs(vipUnit(), func(cmd *cobra.Command, _ []string) error {
			c, _, err := configLoader(cmd).ForStartOrDefaults() // remove the addresses even if the configuration is invalid
			if err != nil {
				return err
			}
			log, _, err := newLogger(c.Log, cmd.ErrOrStderr())
			if err != nil {
				return cli.UsageError(err)
			}
			var summary string
			if removeRoutes {
				summary, err = vipd.RemoveAll(c)
			} else {
				summary, err = vipd.Cleanup(c, log)
			}
			if err != nil {
				return cli.Failed(err)
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), summary)
			return err
		}),
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cmd.Flags().BoolVar(&removeRoutes, "routes", false, "also remove the routes and tunnels to pods, and the TCP and UDP services")
	return cmd
}
