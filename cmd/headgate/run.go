package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"headgate/sync/config"
	"headgate/sync/run/daemon"
)

func newRun() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the gateway's daemon",
		Long: `run reads a cluster (--kubeconfig) or folders of manifests (--manifests), keeps the proxy on this host up to
date, and writes status and Events back to the cluster. It runs until SIGTERM or SIGINT.

The configuration is ` + config.DefaultFile + `, then HEADGATE_… variables, then flags; the keys are listed below. If it has
a mistake, the daemon does not start, and prints the line, the key and what to write instead.

The proxy is nginx with its Lua module, or OpenResty. With proxy.mode external, systemd runs it; with managed, this
daemon starts it. In both cases it outlives the daemon: a stop, a crash or an upgrade drops no request, and the next
daemon takes over the running proxy. --stop-proxy-with-daemon ends a managed proxy with the daemon instead.

If root runs it, and runtimeDir or stateDir belongs to another user, it becomes that user, with the capability to listen on
all ports. On a host with the package, that is the user headgate.

'headgate reload' reads the configuration again. It refuses an invalid one and lists the keys that need a restart. SIGHUP
is logged and changes nothing. With --stop-proxy-with-daemon it stops the daemon and the proxy, so that neither
survives the terminal.

Exit codes:
  0  stopped by a signal
  1  something failed; it is printed
  3  wrong usage or configuration

Keys and their values. For example, proxy.mode is "proxy: {mode: …}" in the file, HEADGATE_PROXY_MODE in the environment, and
--set proxy.mode=… on the command line:
` + keyList(),
		Example: `  headgate run --kubeconfig /etc/headgate/kubeconfig
  headgate run --manifests ./site --proxy-mode managed --stop-proxy-with-daemon \
      --set listeners.http=127.0.0.1:8080 --set listeners.https=127.0.0.1:8443 \
      --state-dir /tmp/headgate/state --runtime-dir /tmp/headgate/run
  HEADGATE_LOG_LEVEL=debug headgate run`,
		Args: cobra.NoArgs,
		RunE: lastingWithRightsOf(daemonPart(), func(cmd *cobra.Command, _ []string) error {
			c, err := loadConfig(cmd, config.Source)
			if err != nil {
				return err
			}
			log, level, err := newLogger(c.Log, cmd.ErrOrStderr())
			if err != nil {
				return usageError(err)
			}
			file, err := configFile(cmd)
			if err != nil {
				return err
			}
			ctx, done := heedHangup(cmd.Context(), c.Proxy, log)
			defer done()
			load := func() (config.Config, error) { return loadConfig(cmd, config.Source) }
			if err := daemon.Run(ctx, c, daemon.Options{Version: version, Log: log, Level: level, Load: load, File: file}); err != nil {
				if errors.As(err, new(*config.FieldError)) {
					return usageError(err)
				}
				return &exitError{exitFailed, err}
			}
			return nil
		}),
	}
	allConfigFlags(cmd)
	return cmd
}

// keyList gives a line for each key of the configuration.
func keyList() string {
	keys := config.Keys()
	width := 0
	for _, k := range keys {
		width = max(width, len(k.Name))
	}
	lines := make([]string, len(keys))
	for i, k := range keys {
		lines[i] = fmt.Sprintf("  %-*s  %s", width, k.Name, k.Values)
	}
	return strings.Join(lines, "\n")
}
