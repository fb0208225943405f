package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	hostprocess "headgate/internal/process"
	"headgate/internal/statefile"
	"headgate/sync/nginx/luapush"
)

// This file implements the start, reload, stop and upgrade commands of nginx's systemd unit (docs/design/proxy-updates.md).
// Each command is a short-lived process that runs as nginx's user or as root. nginx daemonizes ("daemon on"), so the commands need
// Config.PIDFile to find it.

// Install tests c and writes it to nginx.conf, without a reload. If nginx rejects c, it returns a *ConfError and keeps the old nginx.conf.
func (p *Proxy) Install(ctx context.Context, c Conf) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.writeAndTestCandidate(ctx, c); err != nil {
		return err
	}
	return p.installCandidate()
}

// Check tests the nginx.conf on disk. It returns a *ConfError if nginx rejects the file, and wraps os.ErrNotExist if the file is missing.
func (p *Proxy) Check(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, err := os.Stat(p.cfg.Conf); err != nil {
		return fmt.Errorf("check the configuration file: %w", err)
	}
	return p.runConfigTest(ctx, p.cfg.Conf)
}

// RemoveDeadSockets removes the Unix socket files on which no process listens. If the workers of a dead master still listen on a socket,
// its file stays, so that the next master can inherit the socket.
func (p *Proxy) RemoveDeadSockets(ctx context.Context) error {
	var errs []error
	for _, s := range p.cfg.Sockets {
		inodes, err := hostprocess.UnixListeners(s)
		if err == nil && len(inodes) == 0 {
			err = removeDeadSocket(ctx, s)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// ErrRunning reports that a master is already running.
var ErrRunning = errors.New("nginx runs already")

// Launch starts nginx in the background, and returns once a new worker responds on the control socket. If the workers of a dead master
// ("orphans") are still running, the new master inherits their listeners, and the orphans serve until the new master has a worker.
// The error wraps ErrRunning if a master is already running. It is a *ReloadError if the new master fails to come up.
func (p *Proxy) Launch(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.findOrAdoptMaster(ctx) {
		return fmt.Errorf("%w: PID %d", ErrRunning, p.master.pid)
	}
	inherited := p.copyOrphanSockets()
	defer inherited.close()
	if inherited.isEmpty() {
		if err := p.cleanUpBeforeStart(ctx); err != nil {
			return err
		}
	}
	// Remove a stale PID file, so that awaitLaunch reads only the new master's PID.
	if err := statefile.Remove(p.cfg.PIDFile); err != nil {
		return err
	}
	// nginx logs to standard error here, so there is no log file to quote. But with the listen addresses, the error can name a port that
	// another program occupies.
	diagnosis := &failureDiagnosis{addressesToBind: p.configuredAddresses()}
	knownMaster, err := p.startDetached(ctx, &inherited)
	if err != nil {
		return p.newReloadError("start", diagnosis, err)
	}
	// If nginx exited, our copies of the listeners would keep the ports open, and new connections would hang.
	inherited.close()
	master, err := p.awaitLaunch(ctx, knownMaster)
	if err != nil {
		return p.newReloadError("start", diagnosis, err)
	}
	isOldWorker := func(orphan process) bool { return containsProcess(inherited.workers, orphan) }
	if err := p.stopOrphansIf(ctx, isOldWorker); err != nil {
		return err
	}
	isReady := func(s luapush.State) bool { return s.MasterPID == master.pid && hasWorkerOf(s, anyGeneration) }
	if err := p.awaitState(ctx, diagnosis, isReady, master); err != nil {
		// Stop the failed master so that it releases the ports. systemd does not know its PID yet.
		return errors.Join(p.newReloadError("start", diagnosis, err), master.signal(unix.SIGTERM))
	}
	p.setMaster(master, nil)
	return nil
}

func containsProcess(list []process, wanted process) bool {
	for _, p := range list {
		if p.same(wanted) {
			return true
		}
	}
	return false
}

// startDetached starts nginx so that it outlives this process. nginx logs to this process's standard error. The result depends on whether
// nginx inherits listeners:
//   - If it does not, nginx daemonizes. The master's PID is then unknown, and the result is the zero process.
//   - If it does, nginx does not daemonize. The started process is then the master itself, and is returned.
func (p *Proxy) startDetached(ctx context.Context, inherited *inheritedSockets) (process, error) {
	arguments := p.arguments(p.cfg.Conf, pidArgument(p.cfg.PIDFile)...)
	cmd := exec.CommandContext(context.WithoutCancel(ctx), p.cfg.Binary, arguments...)
	cmd.Env = append(nginxEnv(), inherited.environment()...)
	cmd.ExtraFiles = inherited.files
	cmd.Dir = p.cfg.Prefix
	cmd.Stdout = os.Stderr
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = processAttributes(p.cfg.RunAs)
	if inherited.isEmpty() {
		return process{}, cmd.Run()
	}
	if err := cmd.Start(); err != nil {
		return process{}, err
	}
	master, ok := inspectProcess(cmd.Process.Pid)
	if !ok {
		return process{}, errExited
	}
	return master, nil
}

func (p *Proxy) awaitLaunch(ctx context.Context, knownMaster process) (process, error) {
	var master process
	var exitErr error
	err := p.pollMasterUntil(ctx, knownMaster, 5*time.Millisecond, func() bool {
		if knownMaster.pid != 0 && !knownMaster.alive() {
			exitErr = errExited
			return true
		}
		var ok bool
		master, ok = p.masterByPIDFile()
		return ok && hasActiveWorker(master)
	})
	return master, errors.Join(exitErr, err)
}

func (p *Proxy) masterByPIDFile() (process, bool) {
	text, err := os.ReadFile(p.cfg.PIDFile)
	if err != nil {
		return process{}, false
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || pid <= 1 {
		return process{}, false
	}
	master, ok := inspectProcess(pid)
	return master, ok && master.isMasterFor(p.cfg.Conf)
}

// checkBinary returns an error if the running master was not started from the configured binary, for example after proxy.binary has
// changed. That master would not understand the configuration, and an upgrade would only start its old binary again.
func (p *Proxy) checkBinary() error {
	master, ok := p.masterByPIDFile()
	if !ok || SameProgram(master.binaryPath(), p.cfg.Binary) {
		return nil
	}
	return fmt.Errorf("%s is running (PID %d) instead of %s: run systemctl restart headgate-proxy headgate, "+
		"which switches over without refusing requests",
		master.binaryPath(), master.pid, p.cfg.Binary)
}

// CheckAndReload tests the nginx.conf on disk, and then makes the master reload it.
// It returns a *ConfError if nginx rejects the file, and ErrNotRunning if there is no master.
func (p *Proxy) CheckAndReload(ctx context.Context) error {
	if err := errors.Join(p.checkBinary(), p.Check(ctx)); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	master, ok := p.masterByPIDFile()
	if !ok {
		return ErrNotRunning
	}
	return p.signalReload(master)
}

// Quit ends the master and its workers: gracefully for Config.StopTimeout, then by force. It ends orphaned workers, too.
func (p *Proxy) Quit(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stopProcesses(ctx)
}

// KillMaster kills only the master, for a restart without downtime. Its workers keep serving, and the master that Launch starts next
// inherits their listeners. No connection is refused and no request is interrupted.
func (p *Proxy) KillMaster(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.findOrAdoptMaster(ctx) {
		return nil
	}
	if err := p.master.kill(ctx, 2*time.Second); err != nil {
		return err
	}
	p.forgetMaster()
	return nil
}

// Upgrade switches the running nginx to the binary and modules on disk, without refusing a connection
// (https://nginx.org/en/docs/control.html#upgrade). The new master starts on the same listeners, and loads the routes that the daemon has
// stored on disk. The old master exits when its last connection closes.
//
// Upgrade returns as soon as the new master is the only one that accepts connections.
// stillDraining reports whether the old master still has open connections.
//
// The error is a *ConfError if the new binary rejects the configuration, and ErrNotRunning if there is no master.
// It is a *ReloadError if the new master fails to come up; the old master then keeps serving.
func (p *Proxy) Upgrade(ctx context.Context) (stillDraining bool, err error) {
	if err := errors.Join(p.checkBinary(), p.Check(ctx)); err != nil {
		return false, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cfg.Mode == Managed {
		return false, p.replaceManaged(ctx)
	}
	oldMaster, ok := p.masterByPIDFile()
	if !ok {
		return false, ErrNotRunning
	}
	// If oldMaster came from an earlier upgrade, its own predecessor may still be draining. nginx ignores USR2 as long as that process lives.
	if err := p.killPreviousMaster(ctx, oldMaster); err != nil {
		return false, err
	}
	if err := oldMaster.signal(unix.SIGUSR2); err != nil {
		return false, err
	}
	newMaster, err := p.awaitNewMaster(ctx, oldMaster)
	if err != nil {
		return false, p.newReloadError("upgrade", &failureDiagnosis{}, err) // an upgrade has no log file to quote, and binds no new ports
	}
	if err := p.completeUpgrade(ctx, oldMaster, newMaster); err != nil {
		return false, err
	}
	p.setMaster(newMaster, nil)
	waitCtx, cancel := context.WithTimeout(ctx, oldMasterExitWait)
	defer cancel()
	waitErr := oldMaster.wait(waitCtx)
	stillDraining = waitErr != nil
	return stillDraining, nil
}

// oldMasterExitWait is how long Upgrade waits for the old master to exit. If all its connections are idle, it exits immediately.
const oldMasterExitWait = time.Second

// awaitNewMaster does not use the control socket, where an old worker might respond.
func (p *Proxy) awaitNewMaster(ctx context.Context, oldMaster process) (process, error) {
	var newMaster process
	oldMasterExited := false
	err := p.pollMasterUntil(ctx, oldMaster, 5*time.Millisecond, func() bool {
		master, ok := p.masterByPIDFile()
		if ok && !master.same(oldMaster) && hasActiveWorker(master) {
			newMaster = master
			return true
		}
		oldMasterExited = !oldMaster.alive()
		return oldMasterExited
	})
	if oldMasterExited {
		err = errExited
	}
	return newMaster, err
}

// completeUpgrade stops the old workers (WINCH), waits for the new master to respond, and then stops the old master (QUIT).
// If the new master does not respond, it rolls back: the old master restarts its workers (HUP), and the new master quits.
func (p *Proxy) completeUpgrade(ctx context.Context, oldMaster, newMaster process) error {
	if err := oldMaster.signal(unix.SIGWINCH); err != nil {
		return err
	}
	noDiagnosis := &failureDiagnosis{} // There is no log file to quote, and an upgrade binds no new ports.
	err := p.pollMasterUntil(ctx, newMaster, 5*time.Millisecond, func() bool { return !hasActiveWorker(oldMaster) })
	if err == nil {
		isReady := func(s luapush.State) bool { return s.MasterPID == newMaster.pid && hasWorkerOf(s, anyGeneration) }
		err = p.awaitState(ctx, noDiagnosis, isReady, newMaster)
	}
	if err != nil {
		upgradeErr := p.newReloadError("upgrade", noDiagnosis, err)
		resumeErr := oldMaster.signal(unix.SIGHUP)
		quitErr := newMaster.signal(unix.SIGQUIT)
		return errors.Join(upgradeErr, resumeErr, quitErr)
	}
	if err := oldMaster.signal(unix.SIGQUIT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}
