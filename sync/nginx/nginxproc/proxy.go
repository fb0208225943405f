// Package nginxproc manages the local nginx processes. It finds the binary and its modules, writes and tests nginx.conf, and starts or
// reloads the master. It then waits until a worker reports the new configuration's ID, the "generation". If that fails, it restores the
// last good nginx.conf. Workers report on the "control socket", a Unix socket that the Lua code serves. The package does not interpret the
// configuration.
//
// In managed mode, this package also restarts and stops nginx. In external mode, systemd does. nginx outlives the headgate daemon, so
// a restarted daemon "adopts" the running master: it finds the process, and watches it from then on.
package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	hostprocess "headgate/internal/process"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
	"headgate/sync/nginx/luapush"
)

// Mode says who starts nginx.
type Mode string

// These are the values of Mode.
const (
	// External means that a service manager starts nginx, and we only reload it. It is the zero value.
	External Mode = ""
	// Managed means that we start, adopt and restart nginx, and stop it with StopWithDaemon.
	Managed Mode = "managed"
)

// StopMode says what happens to a managed nginx when Run ends.
type StopMode string

// These are the values of StopMode.
const (
	// KeepRunning leaves nginx serving; the next daemon adopts it. The zero value.
	KeepRunning StopMode = ""
	// StopWithDaemon stops nginx gracefully, and removes its leftover files from the runtime directory.
	StopWithDaemon StopMode = "stop"
)

// Config says which nginx to run and where its files are. All paths are absolute.
type Config struct {
	Mode   Mode
	Stop   StopMode
	Binary string
	// Prefix is the folder for nginx's -p option. It must exist.
	Prefix string
	// Conf is the path of nginx.conf. The last good version is kept as Conf+".last".
	Conf string
	// Candidate is the path at which a new configuration is tested; "" means Conf+".new". Each process needs a different path.
	Candidate string
	// FilesDir is the folder for files that nginx.conf refers to, such as certificates. The Proxy deletes all other files in it.
	// It may be "" if there are no such files.
	FilesDir string
	// Sockets are the Unix sockets on which nginx listens. The first is the control socket.
	Sockets []string
	// ErrorLog is nginx's error log, which is read to explain a failed reload. It is "" if nginx logs to standard error.
	ErrorLog string
	// Output is the file to which a managed nginx appends its standard output and error. It is required in managed mode.
	Output string
	// LogDir is the folder of nginx's logs, or "". Log files that nginx -t creates there are made writable for nginx's user.
	LogDir string
	// ReloadTimeout is how long a worker of the new generation may take to report; 0 means 10 s. It is extended while nginx is busy.
	ReloadTimeout time.Duration
	// StopTimeout is how long open requests may take when nginx is stopped; 0 means 5 s.
	StopTimeout time.Duration
	// PIDFile is passed on nginx's command line. Leave it empty if nginx.conf has a pid directive. If it is set, nginx -t gets a temporary PID
	// file instead, so that a user who cannot write the real one can still test a configuration.
	PIDFile string
	// ProxyDir is a folder that nginx's user can write. Set it only if this process runs as a different user. nginx -t then keeps its files
	// out of that folder. Otherwise nginx's user could plant a symlink there, which nginx -t would follow with the rights of this process.
	ProxyDir string
	// BeforeTest runs before each nginx -t, and so before each reload. It may be nil.
	BeforeTest func() error
	// ReloadUnit asks systemd to reload an external nginx of another user, which this process may not signal. It may be nil.
	ReloadUnit func(context.Context) error
	// Unit is the systemd unit in which nginx runs, or "". Sockets of this unit are not reported as port conflicts.
	Unit string
	// RunAs is the user for running nginx if this process is root; nil keeps this process's user.
	RunAs    *syscall.Credential
	Observer Observer
	// Log may be nil.
	Log *slog.Logger
}

// Observer asks the proxy for its state.
type Observer interface {
	State(ctx context.Context) (luapush.State, error)
}

// ErrNotRunning reports that the configuration was written, but no nginx runs in external mode.
var ErrNotRunning = errors.New("nginx is not running: start it (in external mode, through its unit), or set proxy.mode: managed")

// ErrSocketGone means that the file of the control socket was deleted while an external nginx is running. Only a restart recreates the
// file, because a reload reuses the existing sockets. The error's text is the remedy.
var ErrSocketGone = errors.New("systemctl restart headgate-proxy, or restart nginx in whatever way it was started")

// Proxy is the local nginx. Its methods are safe for concurrent use. Apply, Test, Resume and a restart by Run never overlap.
type Proxy struct {
	cfg     Config
	changed chan struct{} // capacity 1; signals that a master has started or exited
	wake    chan struct{} // capacity 1; tells Run that there is a new master to watch

	condition atomic.Pointer[Condition] // atomic, so that readers never wait for a reload

	// udpHolders caches the owners of UDP sockets by inode, for UDPInUse. Finding an owner reads the descriptors of all processes.
	udpHolders map[uint32]*Holder

	mu               sync.Mutex         // guards the master and the files
	master           process            // zero when none is known
	child            *os.Process        // the master, if this process started it
	oldMasters       []*os.Process      // child processes that an upgrade has replaced and that are not yet reaped
	unwatch          context.CancelFunc // interrupts Run's wait for the current master; nil until Run starts
	pendingCondition Condition          // the next value of condition, which publishCondition makes visible
	leftoversRemoved bool
}

// New makes a Proxy; it starts nothing.
func New(cfg Config) *Proxy {
	if cfg.Candidate == "" {
		cfg.Candidate = cfg.Conf + ".new"
	}
	if cfg.ReloadTimeout <= 0 {
		cfg.ReloadTimeout = 10 * time.Second
	}
	if cfg.StopTimeout <= 0 {
		cfg.StopTimeout = 5 * time.Second
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	p := &Proxy{cfg: cfg, changed: make(chan struct{}, 1), wake: make(chan struct{}, 1)}
	p.publishCondition()
	return p
}

// Changed returns a channel that receives a value when a master has exited, or was started or adopted.
func (p *Proxy) Changed() <-chan struct{} { return p.changed }

// Condition is the state of the nginx master process.
type Condition struct {
	// MasterPID is 0 when none is known.
	MasterPID int
	// Restarts counts how often a managed master was started again after it had died.
	Restarts int
	// Err is why the last start or restart failed; nil when it did not.
	Err error
}

// Condition never blocks.
func (p *Proxy) Condition() Condition { return *p.condition.Load() }

// HasEnded reports whether a managed master with this PID no longer runs. The PID may come from the control socket, because the workers of
// a dead master keep serving, and keep reporting its PID.
func (p *Proxy) HasEnded(masterPID int) bool {
	if p.cfg.Mode != Managed || masterPID <= 0 {
		return false
	}
	err := unix.Kill(masterPID, 0)
	return errors.Is(err, unix.ESRCH)
}

func (p *Proxy) publishCondition() {
	c := p.pendingCondition
	c.MasterPID = p.master.pid
	p.condition.Store(&c)
}

// Adopt takes over an nginx that is already running, and reports whether there is such an nginx with a control socket.
// It never starts nginx. The first call also removes temporary files that a killed daemon has left.
func (p *Proxy) Adopt(ctx context.Context) (running bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removeLeftovers()
	return p.findOrAdoptMaster(ctx) && !p.controlSocketWasDeleted()
}

// Resume is like Adopt, but in managed mode it starts nginx with the configuration on disk if there is no usable master.
// It reports whether a usable master runs afterwards.
func (p *Proxy) Resume(ctx context.Context) (running bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	running, err = p.findUsableMaster(ctx)
	switch {
	case running:
		return true, nil
	case errors.Is(err, ErrSocketGone): // not an error here, because the next Apply reports it
		return false, nil
	case err != nil:
		return false, err
	case p.cfg.Mode != Managed: // only systemd may start nginx
		return false, nil
	}
	if _, err := os.Stat(p.cfg.Conf); err != nil {
		if errors.Is(err, os.ErrNotExist) {
			return false, p.cleanUpBeforeStart(ctx) // there is no configuration yet, so only clear the way for the first Apply
		}
		return false, fmt.Errorf("look for the last good configuration: %w", err)
	}
	if err := p.start(ctx, anyGeneration); err != nil {
		return false, err
	}
	return true, nil
}

// Apply makes nginx run c. It writes and tests nginx.conf, reloads nginx (or starts it, in managed mode), and waits until a worker
// reports c.Generation. The errors are:
//   - *ConfError if nginx -t rejects c. The previous configuration stays in place.
//   - *ReloadError if c passes the test but nginx fails to run it. The previous configuration is restored.
//   - ErrNotRunning or ErrSocketGone. c stays on disk for the next start.
//
// ErrNotRunning is wrapped in a *ReloadError if other programs occupy nginx's addresses.
func (p *Proxy) Apply(ctx context.Context, c Conf) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.apply(ctx, c)
	if pruneErr := p.pruneFiles(); pruneErr != nil {
		p.cfg.Log.Warn("cannot remove unused certificates for endpoints", "err", pruneErr)
	}
	return err
}

func (p *Proxy) apply(ctx context.Context, c Conf) error {
	if err := p.writeAndTestCandidate(ctx, c); err != nil {
		return err
	}
	previousConf, err := os.ReadFile(p.cfg.Conf)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read the existing configuration: %w", err)
	}
	if err := p.installCandidate(); err != nil {
		return err
	}
	running, err := p.findUsableMaster(ctx)
	if err != nil {
		return err
	}
	switch {
	case running:
		if overlaps := p.findOwnOverlaps(c.Text, previousConf); len(overlaps) > 0 {
			_, restoreErr := p.restoreLastGood() // nginx has not read the new file, so it needs no reload.
			return errors.Join(&ReloadError{Operation: "reload", Taken: overlaps, Cause: unix.EADDRINUSE}, restoreErr)
		}
		// Only the newly added listen addresses can conflict with other programs.
		err = p.reload(ctx, c.Generation, addedAddresses(c.Text, previousConf))
	case p.cfg.Mode == Managed:
		err = p.start(ctx, c.Generation)
	default:
		return p.notRunningError(c)
	}
	if err == nil {
		return nil
	}
	// The rollback must work even while the daemon stops.
	rollbackCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.cfg.ReloadTimeout)
	defer cancel()
	return errors.Join(err, p.rollBack(rollbackCtx))
}

// Reload makes nginx replace its workers without a change of the configuration, and does not wait for that. The old workers close their
// idle connections at once, and their busy connections when the requests have ended. It returns ErrNotRunning if there is no master.
func (p *Proxy) Reload(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.findOrAdoptMaster(ctx) {
		return ErrNotRunning
	}
	return p.triggerReload(ctx)
}

func (p *Proxy) notRunningError(c Conf) error {
	if conflicts := p.findAddressesInUse(parseListenAddresses(c.Text)); len(conflicts) > 0 {
		return &ReloadError{Operation: "start", Taken: conflicts, Cause: ErrNotRunning}
	}
	return ErrNotRunning
}

func (p *Proxy) rollBack(ctx context.Context) error {
	restored, err := p.restoreLastGood()
	if !restored || err != nil { // Without an error, there was no earlier configuration to go back to.
		return err
	}
	if p.master.alive() {
		// The master has either rejected the new configuration, or runs it with broken workers. A reload of the restored file fixes both.
		return p.triggerReload(ctx)
	}
	if p.cfg.Mode == Managed {
		return p.start(ctx, anyGeneration)
	}
	return nil
}

func (p *Proxy) findOrAdoptMaster(ctx context.Context) bool {
	if p.master.pid != 0 && p.master.alive() {
		return true
	}
	if p.master.pid != 0 {
		p.cfg.Log.Error("proxy master ended", "pid", p.master.pid)
	}
	p.forgetMaster()
	master, ok := p.masterByReportedPID(ctx)
	if !ok {
		master, ok = p.masterByOpenSocket()
	}
	if !ok {
		return false
	}
	p.cfg.Log.Info("proxy adopted", "pid", master.pid)
	p.setMaster(master, nil)
	return true
}

// findUsableMaster reports whether a master is running and has its control socket. In managed mode, it kills a master whose socket
// file was deleted. That master's workers keep serving until the next master has inherited their listeners.
func (p *Proxy) findUsableMaster(ctx context.Context) (bool, error) {
	if !p.findOrAdoptMaster(ctx) {
		return false, nil
	}
	if !p.controlSocketWasDeleted() {
		return true, nil
	}
	if p.cfg.Mode != Managed {
		return false, fmt.Errorf("the control socket %s is gone: %w", p.controlSocketPath(), ErrSocketGone)
	}
	p.cfg.Log.Warn("the control socket of the proxy is gone: another master takes over",
		"socket", p.controlSocketPath(), "formerPid", p.master.pid)
	if err := p.master.kill(ctx, killedMasterTimeout); err != nil {
		return false, err
	}
	p.forgetMaster()
	p.pendingCondition.Restarts++
	return false, nil
}

// controlSocketWasDeleted reports whether the control socket's file was deleted while a process still listens on the socket.
// It returns false during a normal shutdown, because nginx then also closes the socket.
func (p *Proxy) controlSocketWasDeleted() bool {
	if !isMissing(p.controlSocketPath()) {
		return false
	}
	inodes, err := hostprocess.UnixListeners(p.controlSocketPath())
	return err == nil && len(inodes) > 0
}

func (p *Proxy) controlSocketPath() string { return p.cfg.Sockets[0] }

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, os.ErrNotExist)
}

// masterByReportedPID verifies the process, because a worker keeps reporting the PID after its master has died.
func (p *Proxy) masterByReportedPID(ctx context.Context) (process, bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	s, err := p.cfg.Observer.State(ctx)
	if err != nil || s.MasterPID <= 0 {
		return process{}, false
	}
	master, ok := inspectProcess(s.MasterPID)
	return master, ok && p.isOwnMaster(master)
}

// masterByOpenSocket works even if the Lua code does not respond.
func (p *Proxy) masterByOpenSocket() (process, bool) {
	candidates, err := socketHolders(p.controlSocketPath())
	if err != nil {
		p.cfg.Log.Warn("cannot look for a running proxy", "err", err)
		return process{}, false
	}
	for _, candidate := range candidates {
		// During a binary upgrade there are two masters. Choose the old master, which is the parent.
		parent, hasParent := inspectProcess(candidate.parent)
		isChildOfMaster := hasParent && p.isOwnMaster(parent)
		if p.isOwnMaster(candidate) && !isChildOfMaster {
			return candidate, true
		}
	}
	return process{}, false
}

func (p *Proxy) isOwnMaster(master process) bool {
	if p.cfg.Mode == Managed {
		return master.isMasterFor(p.cfg.Conf)
	}
	return master.isMaster() // the systemd unit may start nginx without -c
}

// child is nil unless the master is a child of this process.
func (p *Proxy) setMaster(master process, child *os.Process) {
	p.master = master
	p.child = child
	p.pendingCondition.Err = nil
	p.publishCondition()
	wakeup.Send(p.wake)
	wakeup.Send(p.changed)
}

func (p *Proxy) forgetMaster() {
	if p.child != nil {
		_, _ = p.child.Wait() // the exit status is not needed, because nginx's error log says how the master ended
	}
	p.master = process{}
	p.child = nil
	p.publishCondition()
}

// Run watches the master until ctx ends. In managed mode it restarts a master that has died, and stops leftover nginx processes.
// When ctx ends, it stops nginx or leaves it running, depending on Config.Stop.
func (p *Proxy) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		master, watchCtx, cancel := p.beginWatch(ctx)
		if master.pid == 0 { // There is nothing to watch until a master is started or adopted.
			select {
			case <-ctx.Done():
			case <-p.wake:
			}
			cancel()
			continue
		}
		err := p.supervise(watchCtx, master)
		cancel()
		if err != nil {
			continue // ctx has ended, or there is another master to watch
		}
		p.handleExit(master)
		if p.cfg.Mode == Managed {
			p.restart(ctx)
		}
	}
	return p.shutDown(context.WithoutCancel(ctx))
}

// beginWatch returns the current master, and a context that is cancelled when an upgrade replaces that master.
func (p *Proxy) beginWatch(ctx context.Context) (process, context.Context, context.CancelFunc) {
	p.mu.Lock()
	defer p.mu.Unlock()
	ctx, p.unwatch = context.WithCancel(ctx)
	return p.master, ctx, p.unwatch
}

func (p *Proxy) handleExit(master process) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.master == master { // otherwise another goroutine has already noticed the exit or replaced the master, and has logged that
		p.cfg.Log.Error("proxy master ended", "pid", master.pid)
		p.forgetMaster()
	}
	wakeup.Send(p.changed)
}

const killedMasterTimeout = 10 * time.Second

const (
	initialRestartDelay = 50 * time.Millisecond
	maxRestartDelay     = 10 * time.Second
)

// The first attempt is immediate, to keep an outage short.
func (p *Proxy) restart(ctx context.Context) {
	backoff := retry.Backoff{Initial: initialRestartDelay, Max: maxRestartDelay}
	for wait := backoff.Initial; ; wait = backoff.Next(wait) {
		err := p.tryRestart(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		p.cfg.Log.Error("proxy not restarted", "err", err, "retryIn", wait)
		if !retry.Sleep(ctx, wait) {
			return
		}
	}
}

func (p *Proxy) tryRestart(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.findOrAdoptMaster(ctx) {
		return nil // Apply has already started a master, or the other master of an upgrade still runs
	}
	p.pendingCondition.Restarts++
	err := p.start(ctx, anyGeneration)
	p.pendingCondition.Err = err
	p.publishCondition()
	return err
}

func (p *Proxy) shutDown(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cfg.Mode == Managed && p.cfg.Stop == StopWithDaemon {
		return p.stop(ctx)
	}
	if p.child != nil {
		return p.child.Release()
	}
	return nil
}

func (p *Proxy) filesToRemoveOnStop() []string {
	return append([]string{p.candidatePath(), p.lastGoodPath()}, p.cfg.Sockets...)
}

// "-e stderr" sets the error log for the time before nginx.conf is read. Without it, OpenResty logs an alert that it cannot open
// logs/error.log.
func (p *Proxy) arguments(conf string, extra ...string) []string {
	return append([]string{"-e", "stderr", "-p", filepath.Clean(p.cfg.Prefix) + "/", "-c", conf}, extra...)
}

// nginx rejects these arguments if nginx.conf also has a pid directive.
func pidArgument(path string) []string { return []string{"-g", `pid "` + path + `";`} }

// processAttributes makes nginx run in its own session, so that it outlives this process and cannot inject input into our terminal.
func processAttributes(user *syscall.Credential) *syscall.SysProcAttr {
	attributes := &syscall.SysProcAttr{Setsid: true, Credential: user}
	if user != nil {
		attributes.AmbientCaps = []uintptr{unix.CAP_NET_BIND_SERVICE}
	}
	return attributes
}
