package host

import (
	"fmt"
	"os"
	"runtime"

	systemd "github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/internal/fdstore"
	"headgate/internal/logqueue"
	"headgate/ops/acceptedconfig"
	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
	"headgate/sync/stream/relaytls"
)

const waitForDaemonFlag = "wait-for-daemon"

func newStream() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "stream",
		Short: "Run the process for TLS passthrough and the PROXY protocol",
		Long: `The stream process serves the TCP and UDP services that the kernel cannot forward alone: those with TLS passthrough, the PROXY
protocol, retries or an access log. 'headgate services' shows its connections.`,
		Args: cobra.NoArgs,
		RunE: cli.NeedSubcommand,
	}
	run := &cobra.Command{
		Use:   "run",
		Short: "Run the stream process (for headgate-stream.service)",
		Long: `run serves the TCP and UDP ports that the daemon stored last, and follows its changes. With proxy.mode managed, the daemon
starts it when it is needed.

After an upgrade of headgate, the process switches to the new binary once the new daemon has read the cluster, and keeps all
connections. So does a restart by systemd. Stopping the process closes them.`,
		Example: `  ExecStart=/usr/bin/headgate stream run`,
		Args:    cobra.NoArgs,
		RunE:    serveAs(proxyUnit(), runStream),
	}
	cli.AddConfigFlags(run, "state-dir", "runtime-dir", "log-level", "log-format")
	run.Flags().Bool(waitForDaemonFlag, false, "serve nothing until the daemon sends the ports")
	run.Flags().Bool(relay.FormatFlag, false, "print the formats in which this binary can take over connections, and exit")
	cmd.AddCommand(run, &cobra.Command{
		Use:    "tls",
		Short:  "Handle TLS for the stream process (internal)",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE:   func(cmd *cobra.Command, _ []string) error { return relaytls.Serve(cmd.Context(), os.Stdin) },
	})
	return cmd
}

func runStream(cmd *cobra.Command, _ []string) error {
	c, fileErr, err := configLoader(cmd).ForStartOrDefaults()
	if err != nil {
		return err
	}
	// Before an upgrade, the old process starts the new binary with this flag, to learn which formats of saved connections the new binary
	// can read. This check comes after loading the configuration, so that a binary that cannot load it never takes over.
	if printFormat, _ := cmd.Flags().GetBool(relay.FormatFlag); printFormat {
		_, err := fmt.Fprintln(cmd.OutOrStdout(), relay.StateFormat)
		return err
	}
	var queue logqueue.Queue
	defer queue.Flush()
	log, _, err := newQueuedLogger(c.Log, cmd.ErrOrStderr(), &queue)
	if err != nil {
		return cli.UsageError(err)
	}
	acceptedconfig.LogRefused(log, fileErr)
	const maxEventLoops = 16
	paths := assemble.PathsOf(c)
	relayConfig := relay.Config{
		Dir: paths.ProxyDir, Loops: min(runtime.GOMAXPROCS(0), maxEventLoops), MaxConnections: relay.Capacity(),
		Log:     log.With("component", "relay"),
		TLSArgs: []string{"stream", "tls"},
		Version: cli.Version(),
		TunesGC: true,
		Ready:   func() { _, _ = systemd.SdNotify(false, systemd.SdNotifyReady) }, // if the call fails, systemd itself reports that
	}
	if waitsForDaemon, _ := cmd.Flags().GetBool(waitForDaemonFlag); !waitsForDaemon {
		relayConfig.TableFile = paths.Streams // start with the ports that the daemon stored last
	}
	// systemd's file descriptor store keeps the connections open across a restart.
	if fdstore.Available() {
		relayConfig.StoreSockets = fdstore.Put
		relayConfig.InheritedSockets, err = fdstore.Take()
		if err != nil {
			return cli.Failed(err)
		}
	}
	relayConfig.Binary, _ = os.Executable() // if the path is unknown, the process cannot upgrade itself
	// Allow one thread for each event loop, and one for all other goroutines.
	runtime.GOMAXPROCS(relayConfig.Loops + 1)
	return cli.Failed(relay.Run(cmd.Context(), relayConfig))
}
