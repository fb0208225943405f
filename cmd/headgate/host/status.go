package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/internal/socket"
)

func newStatus() *cobra.Command {
	output := cli.TextOutput
	var wait time.Duration
	var verbose bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the health of this host and of the objects that it serves",
		Long: `status begins with the state of this host. It then lists each cause that needs attention, with its name, its severity and a
remedy: conditions of the host, failing routes, expiring certificates, and errors of objects. Internals, such as workers and
revisions, appear if they have a fault, or with --verbose. The states are:

  ok               the host has no condition; if objects have errors, their number follows
  NEEDS ATTENTION  the host does its work, but for example a route fails, a worker has crashed, or another edge host is down
  DRAINED          'headgate drain' has moved the traffic away
  DEGRADED         the host cannot do all of its own work

A host is degraded unless all required processes respond and run the version of this binary, the kernel forwards the
TCP and UDP services, and every VIP has an owner and could fail over to this host. Only that state changes the exit
code, so a broken application or a fault of another host does not stop a script.

With --wait, the daemon rereads its folders and applies all pending changes. The command returns when every worker,
the kernel and the stream process have those changes, and the host is not degraded. It also waits for a daemon that is
still starting. After a timeout, it prints what is missing.

Exit codes:
  0  the host does its work, even if something needs attention
  1  degraded: the gateway cannot do all of its work; the reason is printed
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate status
  headgate status --wait && headgate undrain
  headgate status --wait 30s --verbose
  headgate status -o json | jq '.problems[] | .namespace + "/" + .name + ": " + .message'
  headgate status --runtime-dir /run/headgate`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if wait < 0 {
				return cli.UsageError(fmt.Errorf("--wait: %s is negative: write a time such as --wait=30s", wait))
			}
			c, err := runningConfig(cmd)
			if err != nil {
				return err
			}
			status, err := fetchStatus(cmd.Context(), c.RuntimeDir, wait)
			if errors.Is(err, socket.ErrUnreachable) {
				return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
			}
			if err != nil {
				return &cli.ExitError{Code: cli.ExitUnreachable, Err: fmt.Errorf("ask the daemon: %w", err)}
			}
			writeText := text.Status
			if verbose {
				writeText = text.VerboseStatus
			}
			return cli.PrintWithFaults(cmd, output, status.Normalized(), writeText, len(status.Degraded()))
		},
	}
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait at most this `time` until the newest state is in force and the host is not degraded")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also show processes, revisions, resources and all failed requests")
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}

func fetchStatus(ctx context.Context, runtimeDir string, wait time.Duration) (admin.Status, error) {
	if wait > 0 {
		return admin.Await(ctx, runtimeDir, cli.Version(), wait)
	}
	status, err := admin.FetchStatus(ctx, runtimeDir)
	status.BinaryVersion = cli.Version() // the host counts as degraded if a process runs another version than this binary
	return status, err
}
