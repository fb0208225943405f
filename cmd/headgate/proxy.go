package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"

	"headgate/component/proxyupdate"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/sync/assemble"
	"headgate/sync/nginx/includes"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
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
		RunE: needSubcommand,
	}
	cmd.AddCommand(newProxyBootstrap(), newProxyStart(), newProxyReload(), newProxyStop(), newProxyUpgrade(), newProxyRepair())
	return cmd
}

// stopTimeout is how long open requests may take when the proxy is stopped. The unit's TimeoutStopSec is longer.
const stopTimeout = 10 * time.Second

// proxyCommand completes a command of headgate-proxy.service, which runs as nginx's user.
func proxyCommand(cmd *cobra.Command, run func(*cobra.Command, *unitProxy) error) *cobra.Command {
	return commandOf(proxyUnit(), cmd, run)
}

func commandOf(as unit, cmd *cobra.Command, run func(*cobra.Command, *unitProxy) error) *cobra.Command {
	cmd.Args = cobra.NoArgs
	cmd.RunE = runAs(as, func(cmd *cobra.Command, _ []string) error {
		u, err := newUnitProxy(cmd)
		if err != nil {
			return err
		}
		defer u.control.Close()
		return failed(run(cmd, u))
	})
	configFlags(cmd, "state-dir", "runtime-dir", "log-level", "log-format")
	return cmd
}

// unitProxy is the nginx of the unit.
type unitProxy struct {
	config  config.Config
	paths   assemble.Paths
	found   nginxproc.Installation
	control *luapush.Client
	process nginxproc.Config
	proxy   *nginxproc.Proxy
	log     *slog.Logger
	// refused is the mistake in the configuration file if config is a fallback; otherwise nil.
	refused error
}

func newUnitProxy(cmd *cobra.Command) (*unitProxy, error) {
	c, refused, err := unitConfig(cmd)
	if err != nil {
		return nil, err
	}
	if c.Proxy.Mode != config.External {
		return nil, usageError(fmt.Errorf("proxy.mode is %s: the daemon runs nginx; write external, or nothing, for %s to do it", c.Proxy.Mode, assemble.ProxyUnit))
	}
	log, _, err := newLogger(c.Log, cmd.ErrOrStderr())
	if err != nil {
		return nil, usageError(err)
	}
	if err := assemble.CheckBinary(c.Proxy.Binary); err != nil {
		return nil, usageError(err)
	}
	found, err := nginxproc.Detect(cmd.Context(), assemble.Search(c))
	if err != nil {
		return nil, failed(err)
	}
	u := &unitProxy{config: c, refused: refused, paths: assemble.PathsOf(c), found: found, log: log.With("component", "nginxproc")}
	u.control = luapush.New(luapush.Config{Socket: u.paths.ControlSocket})
	u.process = nginxproc.Config{
		Binary: found.Binary, Prefix: c.RuntimeDir, Conf: u.paths.Conf, FilesDir: u.paths.TLS, PIDFile: u.paths.PID, Candidate: u.paths.Conf + ".boot",
		Sockets: assemble.Layout(c, u.paths, assemble.Machine{}).Sockets(), StopTimeout: stopTimeout, Unit: assemble.ProxyUnit, Observer: u.control, Log: u.log,
		LogDir: assemble.LogDir,
	}
	u.proxy = nginxproc.New(u.process)
	return u, nil
}

func newProxyBootstrap() *cobra.Command {
	return commandOf(daemonUnit(), &cobra.Command{
		Use:   "bootstrap",
		Short: "Write the nginx.conf that nginx starts with (for ExecStartPre)",
		Long: `bootstrap writes an nginx.conf, unless a valid one exists. It restores the configuration that was applied last, so
that the host serves the last known state even without the cluster or the daemon. On a new host, it writes one without
listeners, and nginx waits for the daemon. It also removes sockets that a killed nginx has left behind. If
headgate.yaml is invalid, bootstrap uses the version that the daemon accepted last.`,
		Example: `  ExecStartPre=+/usr/bin/setpriv --reuid=headgate --regid=headgate --init-groups --inh-caps=+net_bind_service \
      --ambient-caps=+net_bind_service /usr/bin/headgate proxy bootstrap`,
	}, bootstrap)
}

func bootstrap(cmd *cobra.Command, u *unitProxy) error {
	ctx := cmd.Context()
	u.process.ProxyDir = u.paths.ProxyDir // unlike the unit's other commands, this one runs as the daemon's user
	u.proxy = nginxproc.New(u.process)
	logRefused(u.log, u.refused)
	machine, err := assemble.Prepare(u.config, u.paths, u.found, time.Now())
	if err != nil {
		return err
	}
	if err := u.proxy.ClearSockets(ctx); err != nil {
		return err
	}
	portsLost := reconcile.LostPorts(reconcile.Config{Listeners: assemble.Listeners(u.config), Ports: u.proxy, AppliedFile: u.paths.Applied})
	if err := u.proxy.Check(ctx); err == nil && !portsLost {
		return nil // a usable nginx.conf exists
	}
	cfg, known, err := u.installLastApplied(ctx, u.config, machine)
	if accepted, acceptedErr := acceptedConfig(cmd, config.NoSource); err != nil && acceptedErr == nil && len(accepted.Changes(u.config)) > 0 {
		// The file may have a mistake that only nginx finds, such as an unknown cipher.
		refused := err
		if cfg, known, err = u.installLastApplied(ctx, accepted, machine); err == nil {
			logRefused(u.log, refused)
		}
	}
	switch {
	case err == nil && known:
		u.log.Info("nginx.conf is the one that was applied last")
		return nil
	case err == nil:
		u.log.Info("nginx.conf has no listeners: nothing was ever applied, and the daemon writes them")
		return nil
	}
	u.log.Error("the configuration that was applied last cannot be used: the proxy listens once the daemon has written another", "err", err)
	cfg.AppliedFile = ""
	cfg.Layout.Includes = nil
	conf, _, err := reconcile.LastApplied(cfg)
	if err != nil {
		return err
	}
	return u.proxy.Install(ctx, conf)
}

// installLastApplied writes the nginx.conf for the state that was applied last, with the settings of c. known is false if nothing
// was ever applied.
func (u *unitProxy) installLastApplied(
	ctx context.Context, c config.Config, machine assemble.Machine,
) (cfg reconcile.Config, known bool, err error) {
	kept, lost := configmap.Load(c)
	c = configmap.Restore(c, kept).Config
	machine.OpenFiles = assemble.OpenFiles(c)
	cfg = reconcile.Config{
		Layout: assemble.Layout(c, u.paths, machine), Settings: assemble.Settings(c),
		Listeners: assemble.Listeners(c), Ports: u.proxy, AppliedFile: u.paths.Applied,
	}
	included, unread := includes.Load(u.paths.Includes)
	cfg.Layout.Includes = included
	conf, known, err := reconcile.LastApplied(cfg)
	if err = errors.Join(err, lost, unread); err == nil { // without the ConfigMap or the includes, their restrictions would be missing
		err = u.proxy.Install(ctx, conf)
	}
	return cfg, known, err
}

func newProxyStart() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "start",
		Short: "Start nginx in the background (for ExecStart)",
		Long: `start starts nginx, and returns when it is serving. If workers of a killed master process are still running, they keep
serving until then and hand over their listening sockets, so no connection is refused.`,
		Example: `  ExecStart=/usr/bin/headgate proxy start`,
	}, func(cmd *cobra.Command, u *unitProxy) error {
		// The daemon's nginx -t creates these folders at each boot, so their repair is not logged.
		if _, err := nginxproc.OwnFolder(u.paths.Temp); err != nil {
			return err
		}
		_, err := nginxproc.OwnFolder(u.paths.Bodies)
		if err == nil {
			err = assemble.PlaceBodies(u.paths, assemble.Account{})
		}
		if err != nil {
			u.log.Warn("large request bodies take memory: the proxy's unit must be able to write to their folder", "folder", u.paths.Bodies, "err", err)
		}
		return launch(cmd.Context(), u)
	})
}

func newProxyReload() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "reload",
		Short: "Check the configuration of nginx and load it (for ExecReload)",
		Long: `reload checks the nginx.conf on disk, and then makes nginx load it. The daemon does this itself whenever
there is a new one. If the daemon has asked for an upgrade of nginx, reload does the work of 'headgate proxy upgrade' instead.`,
		Example: `  systemctl reload headgate-proxy`,
	}, func(cmd *cobra.Command, u *unitProxy) error {
		if err := u.ownFolders(); err != nil {
			return err
		}
		if err := assemble.PlaceCache(u.paths); err != nil {
			u.log.Warn("the response cache takes memory: the proxy's unit must be able to write to its folder", "folder", u.paths.Bodies, "err", err)
		}
		if proxyupdate.TakeRequest(u.paths) {
			result, err := proxyupdate.Upgrade{Config: u.config, Proxy: u.proxy, Control: u.control}.Run(cmd.Context())
			return reportUpgrade(cmd, result, err)
		}
		return u.proxy.HangUp(cmd.Context())
	})
}

// ownFolders makes nginx the owner of its temporary folders again. See assemble.PlaceBodies for their two locations.
func (u *unitProxy) ownFolders() error {
	var errs []error
	for _, dir := range []string{u.paths.Temp, u.paths.Bodies} {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			continue // nginx has not run yet
		}
		repaired, err := nginxproc.OwnFolder(dir)
		if len(repaired) > 0 {
			u.log.Info("folders of temporary files belonged to another user, and belong to nginx again", "folder", dir, "names", repaired)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func newProxyRepair() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "repair",
		Short: "Fix the owner of nginx's temporary folders",
		Long: `repair checks whether all folders of temporary files belong to nginx's user, and replaces those that do not. For example, running
'nginx -t' by hand as root gives them to the user nobody; then each request with a body larger than its buffer gets
500. nginx keeps running. The package runs this command when it is upgraded.`,
		Example: `  headgate proxy repair`,
	}, func(_ *cobra.Command, u *unitProxy) error { return u.ownFolders() })
}

func newProxyStop() *cobra.Command {
	return proxyCommand(&cobra.Command{
		Use:   "stop",
		Short: "Stop nginx (for ExecStop)",
		Long: `stop gives open requests ten seconds to finish, and ends nginx. If systemd is about to start it again, in a restart or
because the master has died, the workers keep serving, and 'headgate proxy start' takes over their listeners.`,
		Example: `  ExecStop=/usr/bin/headgate proxy stop`,
	}, func(cmd *cobra.Command, u *unitProxy) error {
		stop, err := nginxproc.Stopping(cmd.Context(), assemble.ProxyUnit)
		if err != nil {
			u.log.Warn("cannot query systemd: assuming a stop", "err", err)
		}
		if stop || err != nil {
			return u.proxy.Quit(cmd.Context())
		}
		return u.proxy.Abandon(cmd.Context())
	})
}
