package host

import (
	"fmt"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/ops/proxyunit"
	"headgate/sync/assemble"
)

func newProxy() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "proxy",
		Short: "Run, restart and upgrade nginx without losing a request",
		Long: `headgate-proxy.service runs nginx with these commands. You will rarely need any but 'headgate proxy upgrade'. 'systemctl
reload' and 'systemctl restart' of the unit refuse no connection either.

If root runs them, each becomes the user of the unit first, with the unit's capabilities. nginx's files belong to that user, and
root must not execute anything in them.

Except for upgrade, the commands are for proxy.mode external. The daemon runs a managed proxy itself.`,
		Args: cobra.NoArgs,
		RunE: cli.NeedSubcommand,
	}
	cmd.AddCommand(newProxyBootstrap(), newProxyStart(), newProxyReload(), newProxyStop(), newProxyUpgrade(), newProxyRepair())
	return cmd
}

func proxyCommand(cmd *cobra.Command, run func(*cobra.Command, *proxyunit.Proxy) error) *cobra.Command {
	return proxyCommandAs(proxyUnit(), cmd, run)
}

func proxyCommandAs(runAsUnit unit, cmd *cobra.Command, run func(*cobra.Command, *proxyunit.Proxy) error) *cobra.Command {
	cmd.Args = cobra.NoArgs
	cmd.RunE = runAs(runAsUnit, func(cmd *cobra.Command, _ []string) error {
		proxy, err := openProxy(cmd)
		if err != nil {
			return err
		}
		defer proxy.Close()
		return cli.Failed(run(cmd, proxy))
	})
	cli.AddConfigFlags(cmd, "state-dir", "runtime-dir", "log-level", "log-format")
	return cmd
}

// An invalid configuration file must not keep nginx from starting.
func openProxy(cmd *cobra.Command) (*proxyunit.Proxy, error) {
	c, fileErr, err := configLoader(cmd).ForStartOrDefaults()
	if err != nil {
		return nil, err
	}
	if c.Proxy.Mode != config.External {
		return nil, cli.UsageError(fmt.Errorf(
			"proxy.mode is %s, so the daemon runs nginx itself; to let %s run nginx, set proxy.mode to external or remove the key",
			c.Proxy.Mode, assemble.ProxyUnit))
	}
	log, _, err := newLogger(c.Log, cmd.ErrOrStderr())
	if err != nil {
		return nil, cli.UsageError(err)
	}
	if err := assemble.CheckBinary(c.Proxy.Binary); err != nil {
		return nil, cli.UsageError(err)
	}
	proxy, err := proxyunit.Open(cmd.Context(), c, fileErr, log)
	return proxy, cli.Failed(err)
}

func newProxyBootstrap() *cobra.Command {
	return proxyCommandAs(daemonUnit(), &cobra.Command{
		Use:   "bootstrap",
		Short: "Write the nginx.conf that nginx starts with (for ExecStartPre)",
		Long: `bootstrap writes an nginx.conf, unless a valid one exists. It restores the configuration that was applied last, so
that the host serves the last good state even without the cluster or the daemon. On a new host, it writes one without
listeners, and nginx waits for the daemon. It also removes sockets that a killed nginx has left behind. If
headgate.yaml is invalid, bootstrap uses the version that the daemon accepted last.`,
		Example: `  ExecStartPre=+/usr/bin/setpriv --reuid=headgate --regid=headgate --init-groups --inh-caps=+net_bind_service \
      --ambient-caps=+net_bind_service /usr/bin/headgate proxy bootstrap`,
	}, func(cmd *cobra.Command, proxy *proxyunit.Proxy) error {
		loadLastAccepted := func() (config.Config, error) { return configLoader(cmd).LastAccepted(config.SourceOptional) }
		return proxy.Bootstrap(cmd.Context(), loadLastAccepted)
	})
}

func newProxyStart() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "start",
		Short: "Start nginx in the background (for ExecStart)",
		Long: `start starts nginx, and returns when it is serving. If workers of a killed master process are still running, they keep
serving until then and hand over their listening sockets, so no connection is refused.`,
		Example: `  ExecStart=/usr/bin/headgate proxy start`,
	}, func(cmd *cobra.Command, proxy *proxyunit.Proxy) error {
		return proxy.Start(cmd.Context())
	})
}

func newProxyReload() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "reload",
		Short: "Check the configuration of nginx and load it (for ExecReload)",
		Long: `reload checks the nginx.conf on disk, and then makes nginx load it. The daemon does this itself whenever
there is a new one. If the daemon has asked for an upgrade of nginx, reload does the work of 'headgate proxy upgrade' instead.`,
		Example: `  systemctl reload headgate-proxy`,
	}, func(cmd *cobra.Command, proxy *proxyunit.Proxy) error {
		upgrade, err := proxy.Reload(cmd.Context())
		if upgrade != nil { // the reload has performed a pending upgrade
			return reportUpgrade(cmd, *upgrade, err)
		}
		return err
	})
}

func newProxyRepair() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "repair",
		Short: "Fix the owner of nginx's temporary folders",
		Long: `repair checks whether all folders of temporary files belong to nginx's user, and replaces those that do not. For example, running
'nginx -t' by hand as root gives them to the user nobody; then each request with a body larger than its buffer gets
500. nginx keeps running. The package runs this command when it is upgraded.`,
		Example: `  headgate proxy repair`,
	}, func(_ *cobra.Command, proxy *proxyunit.Proxy) error { return proxy.RepairFolders() })
}

func newProxyStop() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "stop",
		Short: "Stop nginx (for ExecStop)",
		Long: `stop gives open requests ten seconds to finish, and ends nginx. If systemd is about to start it again, in a restart or
because the master has died, the workers keep serving, and 'headgate proxy start' takes over their listeners.`,
		Example: `  ExecStop=/usr/bin/headgate proxy stop`,
	}, func(cmd *cobra.Command, proxy *proxyunit.Proxy) error {
		return proxy.Stop(cmd.Context())
	})
}
