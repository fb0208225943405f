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

// This file serves the commands of a unit of systemd that runs nginx (docs/internals/proxy-unit.md): each is a short-lived
// process of nginx's user, or of root, and nginx detaches itself ("daemon on"). They need Config.PIDFile.

// Install writes c as the configuration, once nginx has checked it, and reloads nothing. The error is a
// *ConfError when nginx does not accept c; then nothing has changed.
func (p *Proxy) Install(ctx context.Context, c Conf) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.writeCandidate(ctx, c); err != nil {
		return err
	}
	return p.install()
}

// Check has nginx check the configuration that lies on disk. The error is a *ConfError when it does not accept
// it, and wraps os.ErrNotExist when there is none.
func (p *Proxy) Check(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, err := os.Stat(p.cfg.Conf); err != nil {
		return fmt.Errorf("look at the configuration: %w", err)
	}
	return p.test(ctx, p.cfg.Conf)
}

// ClearSockets removes the sockets that nobody listens on. One that is alive stays: workers of a master that
// died hold it, and the next master takes it over with the other listeners.
func (p *Proxy) ClearSockets(ctx context.Context) error {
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

// ErrRunning reports that there is a master already.
var ErrRunning = errors.New("nginx runs already")

// Launch starts a master that detaches itself, and returns once one of its workers reports. Workers whose master
// is gone go on serving until then, and hand their listeners over. The error wraps ErrRunning when a master
// lives; it is a *ReloadError when the new one did not come up.
func (p *Proxy) Launch(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.find(ctx) {
		return fmt.Errorf("%w: PID %d", ErrRunning, p.master.pid)
	}
	inherited := p.inherit()
	defer inherited.close()
	if inherited.none() {
		if err := p.clear(ctx); err != nil {
			return err
		}
	}
	if err := statefile.Remove(p.cfg.PIDFile); err != nil {
		return err
	}
	logs := &logTails{binds: p.binds()}
	child, err := p.detach(ctx, &inherited)
	if err != nil {
		return p.failed("start", logs, err)
	}
	inherited.close() // otherwise connections would queue here if all workers ended
	m, err := p.awaitLaunch(ctx, child)
	if err != nil {
		return p.failed("start", logs, err)
	}
	if err := p.endOrphansIf(ctx, func(o process) bool { return among(inherited.from, o) }); err != nil {
		return err
	}
	if err := p.await(ctx, logs, func(s luapush.State) bool { return s.MasterPID == m.pid && reported(s, "") }, m); err != nil {
		// systemd does not know this master yet, so it must not keep the ports.
		return errors.Join(p.failed("start", logs, err), m.signal(unix.SIGTERM))
	}
	p.watch(m, nil)
	return nil
}

func among(list []process, one process) bool {
	for _, p := range list {
		if p.same(one) {
			return true
		}
	}
	return false
}

// detach starts nginx so that it outlives this process, with our standard error. nginx does not daemonize when it inherits listeners, and then
// the child is returned as the master. Otherwise the result is the zero process.
func (p *Proxy) detach(ctx context.Context, inherited *listeners) (process, error) {
	arguments := p.arguments(p.cfg.Conf, pidArgument(p.cfg.PIDFile)...)
	cmd := exec.CommandContext(context.WithoutCancel(ctx), p.cfg.Binary, arguments...) //nolint:gosec // the administrator's own binary
	cmd.Env = append(environment(), inherited.environment()...)
	cmd.ExtraFiles = inherited.files
	cmd.Dir = p.cfg.Prefix
	cmd.Stdout = os.Stderr
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = runAs(p.cfg.As)
	if inherited.none() {
		return process{}, cmd.Run()
	}
	if err := cmd.Start(); err != nil {
		return process{}, err
	}
	m, ok := inspect(cmd.Process.Pid)
	if !ok {
		return process{}, errExited
	}
	return m, nil
}

// awaitLaunch waits for the master that PIDFile names, and for its first worker. child is that master where it is known.
func (p *Proxy) awaitLaunch(ctx context.Context, child process) (process, error) {
	var m process
	var died error
	err := p.pollMaster(ctx, child, 5*time.Millisecond, func() bool {
		if child.pid != 0 && !child.alive() {
			died = errExited
			return true
		}
		var ok bool
		m, ok = p.masterByPIDFile()
		return ok && accepts(m)
	})
	return m, errors.Join(died, err)
}

// masterByPIDFile returns the live master that PIDFile names. It ignores a stale file whose PID another program has by now.
func (p *Proxy) masterByPIDFile() (process, bool) {
	text, err := os.ReadFile(p.cfg.PIDFile)
	if err != nil {
		return process{}, false
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || pid <= 1 {
		return process{}, false
	}
	m, ok := inspect(pid)
	return m, ok && m.runs(p.cfg.Conf)
}

// checkBinary refuses a running master of another binary than the configured one, as after a change of proxy.binary. It would not understand the
// configuration, and an upgrade would only start the same binary again.
func (p *Proxy) checkBinary() error {
	m, ok := p.masterByPIDFile()
	if !ok || SameProgram(m.program(), p.cfg.Binary) {
		return nil
	}
	return fmt.Errorf("%s runs (PID %d), but %s should: run systemctl restart headgate-proxy headgate, which refuses no request", m.program(), m.pid, p.cfg.Binary)
}

// HangUp has the master read the configuration that lies on disk, once nginx has checked it. The error is a
// *ConfError when it does not accept it, ErrNotRunning when there is no master.
func (p *Proxy) HangUp(ctx context.Context) error {
	if err := errors.Join(p.checkBinary(), p.Check(ctx)); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	m, ok := p.masterByPIDFile()
	if !ok {
		return ErrNotRunning
	}
	return p.signalReload(m)
}

// Quit ends the master and its workers: gracefully for Config.StopTimeout, then by force. It ends orphaned workers, too.
func (p *Proxy) Quit(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var errs []error
	// During a binary upgrade there are two masters, and the old one resumes when the new one is gone.
	for range 2 {
		if !p.find(ctx) {
			break
		}
		errs = append(errs, p.stopMaster(ctx))
	}
	return errors.Join(append(errs, p.endOrphans(ctx))...)
}

// Abandon ends only the master. Its workers go on serving, and the master that Launch starts next inherits their listeners. Such a restart
// refuses no connection and cuts no request.
func (p *Proxy) Abandon(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.find(ctx) {
		return nil
	}
	if err := p.master.kill(ctx, 2*time.Second); err != nil {
		return err
	}
	p.forget()
	return nil
}

// Upgrade replaces the running master by the binary and modules on disk, without refusing a connection
// (https://nginx.org/en/docs/control.html#upgrade). The new master starts on the same listeners and loads the state log. The old one ends with
// its last connection. Upgrade returns once the new one serves alone, and reports whether the old one still has connections.
//
// The error is a *ConfError if the new binary does not accept the configuration, a *ReloadError if it did not come up and the old one still
// serves, and ErrNotRunning if there is no master.
func (p *Proxy) Upgrade(ctx context.Context) (lingers bool, err error) {
	if err := errors.Join(p.checkBinary(), p.Check(ctx)); err != nil {
		return false, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cfg.Mode == Managed {
		return false, p.replaceManaged(ctx)
	}
	before, ok := p.masterByPIDFile()
	if !ok {
		return false, ErrNotRunning
	}
	if err := p.endPreviousMaster(ctx, before); err != nil {
		return false, err
	}
	if err := before.signal(unix.SIGUSR2); err != nil {
		return false, err
	}
	after, err := p.successor(ctx, before)
	if err != nil {
		return false, p.failed("upgrade", &logTails{}, err)
	}
	if err := p.completeUpgrade(ctx, before, after); err != nil {
		return false, err
	}
	p.watch(after, nil)
	ending, cancel := context.WithTimeout(ctx, lingering)
	defer cancel()
	return before.wait(ending) != nil, nil
}

// lingering is how long Upgrade waits for the end of the old master: with idle connections alone it ends at once.
const lingering = time.Second

// successor waits until the new master has a worker that takes requests. It does not ask the control socket, where old workers may still
// answer.
func (p *Proxy) successor(ctx context.Context, before process) (process, error) {
	var after process
	gone := false
	err := p.pollMaster(ctx, before, 5*time.Millisecond, func() bool {
		m, ok := p.masterByPIDFile()
		if ok && !m.same(before) && accepts(m) {
			after = m
			return true
		}
		gone = !before.alive()
		return gone
	})
	if gone {
		err = errExited
	}
	return after, err
}

// completeUpgrade lets the new master serve alone, and ends the old one. If the new one does not answer, the old one resumes.
func (p *Proxy) completeUpgrade(ctx context.Context, before, after process) error {
	if err := before.signal(unix.SIGWINCH); err != nil {
		return err
	}
	err := p.pollMaster(ctx, after, 5*time.Millisecond, func() bool { return !accepts(before) })
	if err == nil {
		err = p.await(ctx, &logTails{}, func(s luapush.State) bool { return s.MasterPID == after.pid && reported(s, "") }, after)
	}
	if err != nil {
		return errors.Join(p.failed("upgrade", &logTails{}, err), before.signal(unix.SIGHUP), after.signal(unix.SIGQUIT))
	}
	if err := before.signal(unix.SIGQUIT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}
