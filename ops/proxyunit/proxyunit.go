// Package proxyunit starts, reloads, upgrades and stops the nginx of headgate-proxy.service. It implements the subcommands of
// `headgate proxy`, which systemd runs. They work without the daemon, the separate process that normally writes nginx.conf.
//
// At boot, nginx.conf is recreated from two things that the daemon has saved:
//   - The "accepted" configuration is the last valid headgate.yaml. It is needed only if the current file has a mistake.
//   - The "applied" state describes the nginx.conf that the daemon last loaded into nginx, such as its ports.
package proxyunit

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"headgate/component/proxyupdate"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/ops/acceptedconfig"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/includes"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
)

// stopTimeout is how long open requests may take when the proxy is stopped. The unit's TimeoutStopSec is longer.
const stopTimeout = 10 * time.Second

// Proxy controls the nginx process of the systemd unit.
type Proxy struct {
	config        config.Config
	paths         assemble.Paths
	installation  nginxproc.Installation
	control       *luapush.Client
	processConfig nginxproc.Config
	nginx         *nginxproc.Proxy
	log           *slog.Logger
	// configErr is set if the configuration file is invalid. config then holds the last accepted configuration.
	configErr error
}

// Open finds the installed nginx. If the configuration file is invalid, pass the last accepted configuration as c and the file's error
// as configErr.
func Open(ctx context.Context, c config.Config, configErr error, log *slog.Logger) (*Proxy, error) {
	installation, err := nginxproc.Detect(ctx, assemble.NginxSearch(c))
	if err != nil {
		return nil, err
	}
	p := &Proxy{
		config: c, configErr: configErr, paths: assemble.PathsOf(c), installation: installation, log: log.With("component", "nginxproc"),
	}
	p.control = luapush.New(luapush.Config{Socket: p.paths.ControlSocket})
	layout := assemble.Layout(c, p.paths, assemble.Machine{}) // Only the socket paths are needed, which do not depend on the machine.
	p.processConfig = nginxproc.Config{
		Binary: installation.Binary, Prefix: c.RuntimeDir, Conf: p.paths.Conf, FilesDir: p.paths.TLS, PIDFile: p.paths.PID,
		Sockets:     layout.Sockets(),
		StopTimeout: stopTimeout, Unit: assemble.ProxyUnit, Observer: p.control, Log: p.log, LogDir: assemble.LogDir,
		Candidate: p.paths.Conf + ".boot", // a new nginx.conf is tested at this path before it is installed
	}
	p.nginx = nginxproc.New(p.processConfig)
	return p, nil
}

// Close leaves nginx running.
func (p *Proxy) Close() { p.control.Close() }

// Bootstrap writes the nginx.conf that nginx starts with, unless a valid one exists. If nginx refuses the current settings, Bootstrap
// tries the last accepted configuration, which loadAccepted returns.
func (p *Proxy) Bootstrap(ctx context.Context, loadAccepted func() (config.Config, error)) error {
	// Keep `nginx -t` from creating files in ProxyDir, the folder that nginx's user can write. Unlike the unit's other commands, Bootstrap
	// runs as the daemon's user. So a symlink in that folder could make the test overwrite one of the daemon's files.
	//
	// p.nginx must be created again for the setting to take effect.
	p.processConfig.ProxyDir = p.paths.ProxyDir
	p.nginx = nginxproc.New(p.processConfig)
	acceptedconfig.LogRefused(p.log, p.configErr)
	machine, err := assemble.Prepare(p.config, p.paths, p.installation, time.Now())
	if err != nil {
		return err
	}
	if err := p.nginx.RemoveDeadSockets(ctx); err != nil {
		return err
	}
	// Another program may have taken a Gateway's port since the existing nginx.conf was written. nginx could then not start with that file.
	portsLost := reconcile.LostPorts(reconcile.Config{
		Listeners:   routing.Listeners(p.config),
		Ports:       p.nginx,
		AppliedFile: p.paths.AppliedConf,
	})
	if err := p.nginx.Check(ctx); err == nil && !portsLost {
		return nil
	}
	return p.recreateConf(ctx, machine, loadAccepted)
}

func (p *Proxy) recreateConf(ctx context.Context, machine assemble.Machine, loadAccepted func() (config.Config, error)) error {
	renderInput, everApplied, err := p.installLastApplied(ctx, p.config, machine)
	accepted, acceptedErr := loadAccepted()
	currentConfigFailed := err != nil
	hasAccepted := acceptedErr == nil
	if currentConfigFailed && hasAccepted && len(accepted.Changes(p.config)) > 0 {
		// The current file may have a mistake that only nginx finds, such as an unknown cipher. Retry with the accepted one, which differs.
		currentConfigErr := err
		renderInput, everApplied, err = p.installLastApplied(ctx, accepted, machine)
		if err == nil {
			acceptedconfig.LogRefused(p.log, currentConfigErr)
		}
	}
	if err != nil {
		p.log.Error("the configuration that was applied last cannot be used: the proxy listens once the daemon has written another", "err", err)
		return p.installWithoutListeners(ctx, renderInput)
	}
	if everApplied {
		p.log.Info("nginx.conf is the one that was applied last")
	} else {
		p.log.Info("nginx.conf has no listeners: nothing was ever applied, and the daemon writes them")
	}
	return nil
}

// installWithoutListeners also omits the included files, so that nginx can at least start.
func (p *Proxy) installWithoutListeners(ctx context.Context, renderInput reconcile.Config) error {
	renderInput.AppliedFile = "" // Render as if the daemon had never applied anything.
	renderInput.Layout.Includes = nil
	nginxConf, _, err := reconcile.LastApplied(renderInput)
	if err != nil {
		return err
	}
	return p.nginx.Install(ctx, nginxConf)
}

// installLastApplied writes the nginx.conf for the state that the daemon applied last, with the settings of c. everApplied is false if the
// daemon has never applied any state. renderInput holds the values from which nginx.conf was rendered. It is valid even after an error, so
// that the caller can render a simpler file from it.
func (p *Proxy) installLastApplied(
	ctx context.Context, c config.Config, machine assemble.Machine,
) (renderInput reconcile.Config, everApplied bool, err error) {
	// Apply the settings from the ingress-nginx ConfigMap, of which the daemon keeps a copy on disk.
	savedConfigMap, configMapErr := configmap.Load(c)
	c = configmap.Restore(c, savedConfigMap).Config
	machine.OpenFiles = assemble.OpenFilesLimit(c)
	renderInput = reconcile.Config{
		Layout: assemble.Layout(c, p.paths, machine), Settings: routing.Settings(c),
		Listeners: routing.Listeners(c), Ports: p.nginx, AppliedFile: p.paths.AppliedConf,
	}
	included, includesErr := includes.Load(p.paths.Includes)
	renderInput.Layout.Includes = included
	nginxConf, everApplied, err := reconcile.LastApplied(renderInput)
	if !everApplied && errors.Is(configMapErr, configmap.ErrNotStored) {
		configMapErr = nil
	}
	// Fail closed if the saved ConfigMap or the included files cannot be read, because they may restrict access.
	err = errors.Join(err, configMapErr, includesErr)
	if err == nil {
		err = p.nginx.Install(ctx, nginxConf)
	}
	return renderInput, everApplied, err
}

// Start starts nginx in the background, and returns when nginx is serving.
func (p *Proxy) Start(ctx context.Context) error {
	// The `nginx -t` in Bootstrap has created the temporary folders as the daemon's user, so give them to nginx's user. That happens at each
	// boot, so it is not worth a log entry.
	if _, err := nginxproc.EnsureOwnedFolders(p.paths.Temp); err != nil {
		return err
	}
	// nginx.conf stores large request bodies below paths.Temp, which is in memory. PlaceBodies redirects them with symlinks to paths.Bodies,
	// which is on disk.
	_, err := nginxproc.EnsureOwnedFolders(p.paths.Bodies)
	if err == nil {
		err = assemble.PlaceBodies(p.paths, assemble.Account{}) // the empty Account means that nginx does not switch users
	}
	if err != nil {
		p.log.Warn("large request bodies take memory: the proxy's unit must be able to write to their folder",
			"folder", p.paths.Bodies, "err", err)
	}
	p.restoreBindings()
	return p.launch(ctx)
}

func (p *Proxy) restoreBindings() {
	if err := assemble.RestoreBindings(p.paths, assemble.Account{}); err != nil {
		p.log.Warn("clients with sessionAffinity may get other pods than before", "err", err)
	}
}

// Reload makes nginx load the nginx.conf on disk. If the daemon has requested an upgrade, Reload replaces the running nginx instead.
// upgrade is non-nil whenever an upgrade was attempted, even if it failed.
func (p *Proxy) Reload(ctx context.Context) (upgrade *proxyupdate.Result, err error) {
	if err := p.RepairFolders(); err != nil {
		return nil, err
	}
	if proxyupdate.TakeRequest(p.paths) {
		result, err := proxyupdate.Upgrade{Config: p.config, Proxy: p.nginx, Control: p.control}.Run(ctx)
		return &result, err
	}
	return nil, p.nginx.CheckAndReload(ctx)
}

// Upgrade replaces the running nginx with the binary on disk. With force, it does so even if the new nginx fails its test run.
func (p *Proxy) Upgrade(ctx context.Context, force bool) (proxyupdate.Result, error) {
	if err := p.RepairFolders(); err != nil {
		return proxyupdate.Result{}, err
	}
	return proxyupdate.Upgrade{Config: p.config, Proxy: p.nginx, Control: p.control, Force: force}.Run(ctx)
}

func (p *Proxy) RepairFolders() error {
	var errs []error
	for _, dir := range []string{p.paths.Temp, p.paths.Bodies} {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			continue // nginx has not run yet
		}
		repaired, err := nginxproc.EnsureOwnedFolders(dir)
		if len(repaired) > 0 {
			p.log.Info("folders of temporary files belonged to another user, and belong to nginx again", "folder", dir, "names", repaired)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Stop ends nginx. If systemd is about to start the unit again, the workers keep serving until Start takes over their listeners.
func (p *Proxy) Stop(ctx context.Context) error {
	// systemd also runs this command during a restart and after a crash. In both cases, isFinalStop is false.
	isFinalStop, err := nginxproc.Stopping(ctx, assemble.ProxyUnit)
	if err != nil {
		p.log.Warn("cannot query systemd: assuming a stop", "err", err)
	}
	if isFinalStop || err != nil {
		err := p.nginx.Quit(ctx)
		if saveErr := assemble.SaveBindings(p.paths); saveErr != nil {
			p.log.Warn("clients with sessionAffinity may get other pods after a reboot", "err", saveErr)
		}
		return err
	}
	// Kill only nginx's master process, so that its workers keep serving.
	return p.nginx.KillMaster(ctx)
}
