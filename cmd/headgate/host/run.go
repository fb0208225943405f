package host

import (
	"errors"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/daemon"
	"headgate/internal/logqueue"
)

func newRun() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the daemon",
		Long: `run is the daemon. It reads a cluster or folders of manifests, keeps nginx on this host up to date, and writes
status and Events to the cluster. nginx keeps serving while the daemon is stopped, restarted or upgraded.

Flags override HEADGATE_… variables, which override ` + config.DefaultFile + `. 'headgate help keys' lists
the keys. 'headgate reload' applies a change; SIGHUP does not, and stops the daemon only with --stop-proxy-with-daemon.

If the file is invalid, the daemon starts with the configuration that it accepted last, and 'headgate status' is degraded.

Started as root, it switches to the user who owns runtimeDir or stateDir, and can still listen on all ports.

Exit codes:
  0  stopped by a signal
  1  something failed; the reason is printed
  3  invalid usage; or an invalid configuration, and none was accepted before`,
		Example: `  headgate run --kubeconfig /etc/headgate/kubeconfig
  headgate run --manifests ./site --proxy-mode managed --stop-proxy-with-daemon \
      --set listeners.http=127.0.0.1:8080 --set listeners.https=127.0.0.1:8443 \
      --state-dir /tmp/headgate/state --runtime-dir /tmp/headgate/run
  HEADGATE_LOG_LEVEL=debug headgate run`,
		Args: cobra.NoArgs,
		RunE: serveAs(daemonUnit(), func(cmd *cobra.Command, _ []string) error {
			cfg, fileErr, err := configLoader(cmd).ForStart(config.SourceRequired)
			if err != nil {
				return err
			}
			if configLoader(cmd).NamedFileIsMissing() {
				return fileErr // a misspelt --config must not start the daemon with the last accepted configuration
			}
			var queue logqueue.Queue
			defer queue.Flush()
			log, level, err := newQueuedLogger(cfg.Log, cmd.ErrOrStderr(), &queue)
			if err != nil {
				return cli.UsageError(err)
			}
			file, err := configLoader(cmd).Path()
			if err != nil {
				return err
			}
			if file == "" && fileErr != nil {
				file = config.DefaultFile // the default file has been deleted; name it anyway, so that the daemon notices when it is back
			}
			ctx, stopHandlingHangup := handleHangup(cmd.Context(), cfg.Proxy, log)
			defer stopHandlingHangup()
			options := daemon.Options{
				Version: cli.Version(), Log: log, Level: level, File: file, ConfigErr: fileErr,
				Load:         func() (config.Config, error) { return cli.LoadConfig(cmd, config.SourceRequired) },
				LoadDraft:    func(file string, text []byte) (config.Config, error) { return loadDraft(cmd, file, text) },
				LoadAccepted: func() (config.Config, error) { return configLoader(cmd).LastAccepted(config.SourceRequired) },
			}
			if err := daemon.Run(ctx, cfg, options); err != nil {
				if errors.As(err, new(*config.FieldError)) {
					return cli.UsageError(err)
				}
				return cli.Failed(err)
			}
			return nil
		}),
	}
	cli.AddAllConfigFlags(cmd)
	return cmd
}

// loadDraft applies the daemon's flags and environment to the text, as a reload would.
func loadDraft(cmd *cobra.Command, file string, text []byte) (config.Config, error) {
	overrides, err := cli.FlagOverrides(cmd)
	if err != nil {
		return config.Config{}, err
	}
	return config.DetectHost().LoadText(file, text, overrides, config.SourceRequired)
}
