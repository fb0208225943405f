// Package nginxproc keeps the local nginx running the configuration that it is given. It finds the binary with its modules, writes and checks
// nginx.conf, starts or reloads the master, and waits until a worker reports the new generation. If that fails, it restores the last good
// file. In managed mode it also restarts and stops the master; in external mode systemd does. It does not interpret the configuration.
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

// The modes.
const (
	// External means that a service manager starts nginx, and we only reload it. It is the zero value.
	External Mode = ""
	// Managed means that we start, adopt and restart nginx, and stop it with StopWithDaemon.
	Managed Mode = "managed"
)

// StopMode says what happens to a managed nginx when Run ends.
type StopMode string

// The stop modes.
const (
	// KeepRunning leaves nginx serving; the next daemon adopts it. The zero value.
	KeepRunning StopMode = ""
	// StopWithDaemon ends it gracefully and removes what it left in the runtime directory.
	StopWithDaemon StopMode = "stop"
)

// Config says which nginx is kept and where its files lie. Paths are absolute.
type Config struct {
	Mode Mode
	Stop StopMode
	// Binary is nginx (Installation.Binary).
	Binary string
	// Prefix is nginx's -p, a folder that exists.
	Prefix string
	// Conf is the configuration file. Conf+".last" lies beside it.
	Conf string
	// Candidate is the path of a configuration while nginx checks it; "" means Conf+".new". Each process needs its own.
	Candidate string
	// FilesDir is the folder of Conf.Files, which belongs to the Proxy alone; "" when no configuration has any.
	FilesDir string
	// Sockets are the unix sockets that the configuration makes, the control socket first.
	Sockets []string
	// ErrorLog is the configuration's error log, for the reason when a reload fails; "" when it is
	// standard error.
	ErrorLog string
	// Output gets standard output and error of a managed nginx; it is appended to. Required in
	// managed mode.
	Output string
	// LogDir is the folder in which a test of a configuration creates missing log files for an nginx of another user; it may be "".
	LogDir string
	// ReloadTimeout is how long a worker of the new generation may take to report; 0 means 10 s. A busy nginx gets more: see pollMaster.
	ReloadTimeout time.Duration
	// StopTimeout is how long open requests may take when nginx is stopped; 0 means 5 s.
	StopTimeout time.Duration
	// PIDFile is passed on nginx's command line, or "" if the configuration names the file. The command line lets a user who may not write
	// that file check a configuration anyway.
	PIDFile string
	// ProxyDir is a folder that nginx's user can write, if this process runs as another user; otherwise "". nginx -t then opens nothing in it.
	ProxyDir string
	// BeforeTest runs before each nginx -t, and so before each reload. It may be nil.
	BeforeTest func() error
	// ReloadUnit reloads an external nginx of another user, which this process may not signal. See UnitReloader. It may be nil.
	ReloadUnit func(context.Context) error
	// Unit is the systemd unit in which nginx runs, or "". Its sockets count as ours.
	Unit string
	// As is the user that a root process runs nginx as; nil keeps this process's user.
	As *syscall.Credential
	// Observer reads the control socket; *luapush.Client does.
	Observer Observer
	// Log may be nil.
	Log *slog.Logger
}

// Observer asks the proxy for its state.
type Observer interface {
	State(ctx context.Context) (luapush.State, error)
}

// ErrNotRunning reports that the configuration was written, but no nginx runs in external mode.
var ErrNotRunning = errors.New("nginx is not running: start it (in external mode its unit does), or set proxy.mode: managed")

// ErrSocketGone reports that nginx runs and its control socket was removed, in external mode. No reload
// brings it back: nginx keeps the listeners that it has.
var ErrSocketGone = errors.New("systemctl restart headgate-proxy, or restart nginx in whatever way it was started")

// Proxy is the local nginx. Its methods are safe for concurrent use; Apply, Test, Resume and a
// restart by Run happen one after the other.
type Proxy struct {
	cfg     Config
	changed chan struct{} // capacity 1: master came or went
	wake    chan struct{} // capacity 1: there is a new master to watch

	condition atomic.Pointer[Condition] // atomic, so that readers never wait for a reload

	// udpHolders caches the holders by inode, because finding one reads the descriptors of all processes. Only UDPInUse uses it.
	udpHolders map[uint32]*Holder

	mu               sync.Mutex // guards the master and the files
	master           process    // zero when none is known
	child            *os.Process
	oldMasters       []*os.Process      // children of ours that handed over and have not ended yet
	unwatch          context.CancelFunc // makes Run watch another master; nil before the first
	known            Condition          // the next value of condition
	leftoversRemoved bool               // the leftovers of a killed process were removed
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
	p.publish()
	return p
}

// Changed receives when a master was found dead, or was started or adopted.
func (p *Proxy) Changed() <-chan struct{} { return p.changed }

// Condition is what is known of the process.
type Condition struct {
	// MasterPID is 0 when none is known.
	MasterPID int
	// Restarts counts how often a managed master was started again after it had died.
	Restarts int
	// Err is why the last start or restart failed; nil when it did not.
	Err error
}

// Condition returns the state of the process. It never blocks.
func (p *Proxy) Condition() Condition { return *p.condition.Load() }

// HasEnded reports whether a managed master with this PID no longer runs. Its workers may still serve, and report that PID.
func (p *Proxy) HasEnded(masterPID int) bool {
	return p.cfg.Mode == Managed && masterPID > 0 && errors.Is(unix.Kill(masterPID, 0), unix.ESRCH)
}

func (p *Proxy) publish() {
	c := p.known
	c.MasterPID = p.master.pid
	p.condition.Store(&c)
}

// Adopt takes over a running proxy whose control socket exists. It starts none. The first call removes the leftovers of a killed process.
func (p *Proxy) Adopt(ctx context.Context) (running bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removeLeftovers()
	return p.find(ctx) && !p.socketRemoved()
}

// Resume is like Adopt, but in managed mode it starts nginx with the configuration on disk if there is no usable master. running reports
// whether there is a usable one afterwards.
func (p *Proxy) Resume(ctx context.Context) (running bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	running, err = p.usable(ctx)
	if running || errors.Is(err, ErrSocketGone) {
		return running, nil
	}
	if err != nil || p.cfg.Mode != Managed {
		return false, err
	}
	if _, err := os.Stat(p.cfg.Conf); err != nil {
		if errors.Is(err, os.ErrNotExist) {
			return false, p.clear(ctx)
		}
		return false, fmt.Errorf("look for the last good configuration: %w", err)
	}
	if err := p.start(ctx, ""); err != nil {
		return false, err
	}
	return true, nil
}

// Apply makes nginx run c. It writes and checks the file, reloads nginx or starts a managed one, and waits until a worker reports
// c.Generation.
//
// The error is a *ConfError if nginx does not accept c, and a *ReloadError if it did not come up. The previous configuration is then in place
// again. After ErrNotRunning and ErrSocketGone, c stays on disk for the next start. ErrNotRunning is wrapped in a *ReloadError if other
// programs hold the addresses.
func (p *Proxy) Apply(ctx context.Context, c Conf) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.apply(ctx, c)
	if pruneErr := p.pruneFiles(); pruneErr != nil {
		p.cfg.Log.Warn("cannot remove unused backend certificates", "err", pruneErr)
	}
	return err
}

func (p *Proxy) apply(ctx context.Context, c Conf) error {
	if err := p.writeCandidate(ctx, c); err != nil {
		return err
	}
	before, err := os.ReadFile(p.cfg.Conf)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read the configuration that is there: %w", err)
	}
	if err := p.install(); err != nil {
		return err
	}
	running, err := p.usable(ctx)
	if err != nil {
		return err
	}
	switch {
	case running:
		err = p.reload(ctx, c.Generation, newIn(c.Text, before))
	case p.cfg.Mode == Managed:
		err = p.start(ctx, c.Generation)
	default:
		return p.notRunning(c)
	}
	if err == nil {
		return nil
	}
	// The rollback must work even while the daemon stops.
	back, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.cfg.ReloadTimeout)
	defer cancel()
	return errors.Join(err, p.fallBack(back))
}

// Reload has nginx replace its workers without a change of the configuration, and does not wait for that. The old workers close idle
// connections, and the others after their requests. It returns ErrNotRunning if there is no master.
func (p *Proxy) Reload(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.find(ctx) {
		return ErrNotRunning
	}
	return p.hangUp(ctx)
}

// notRunning returns ErrNotRunning, with the addresses that other programs hold, because those keep nginx from starting.
func (p *Proxy) notRunning(c Conf) error {
	if held := p.occupied(addresses(c.Text)); len(held) > 0 {
		return &ReloadError{Doing: "start", Taken: held, Cause: ErrNotRunning}
	}
	return ErrNotRunning
}

// fallBack puts the last good configuration in place and has nginx run it.
func (p *Proxy) fallBack(ctx context.Context) error {
	ok, err := p.restore()
	if !ok || err != nil {
		return err
	}
	if p.master.alive() {
		// The master has dropped the new configuration, or runs it with broken workers. A reload fixes both.
		return p.hangUp(ctx)
	}
	if p.cfg.Mode == Managed {
		return p.start(ctx, "")
	}
	return nil
}

// find makes sure that p.master is the living master of our configuration.
func (p *Proxy) find(ctx context.Context) bool {
	if p.master.pid != 0 && p.master.alive() {
		return true
	}
	if p.master.pid != 0 {
		p.cfg.Log.Error("proxy master ended", "pid", p.master.pid)
	}
	p.forget()
	m, ok := p.byState(ctx)
	if !ok {
		m, ok = p.bySocket()
	}
	if !ok {
		return false
	}
	p.cfg.Log.Info("proxy adopted", "pid", m.pid)
	p.watch(m, nil)
	return true
}

// usable finds the master, and reports whether its control socket exists. A managed master without one is killed, and its workers serve until
// the next master has their listeners.
func (p *Proxy) usable(ctx context.Context) (bool, error) {
	if !p.find(ctx) {
		return false, nil
	}
	if !p.socketRemoved() {
		return true, nil
	}
	if p.cfg.Mode != Managed {
		return false, fmt.Errorf("the control socket %s is gone: %w", p.cfg.Sockets[0], ErrSocketGone)
	}
	p.cfg.Log.Warn("the control socket of the proxy is gone: another master takes over", "socket", p.cfg.Sockets[0], "formerPid", p.master.pid)
	if err := p.master.kill(ctx, lastRestart); err != nil {
		return false, err
	}
	p.forget()
	p.known.Restarts++
	return false, nil
}

// socketRemoved reports that a process listens on the control socket, but its file was removed. A master that shuts down has closed the socket, too.
func (p *Proxy) socketRemoved() bool {
	if !removed(p.cfg.Sockets[0]) {
		return false
	}
	inodes, err := hostprocess.UnixListeners(p.cfg.Sockets[0])
	return err == nil && len(inodes) > 0
}

func removed(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, os.ErrNotExist)
}

// byState asks the control socket for the master's PID. An orphaned worker answers, too, but then that process is gone or not ours.
func (p *Proxy) byState(ctx context.Context) (process, bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	s, err := p.cfg.Observer.State(ctx)
	if err != nil || s.MasterPID <= 0 {
		return process{}, false
	}
	m, ok := inspect(s.MasterPID)
	return m, ok && p.ours(m)
}

// bySocket finds the master by the control socket that it holds, for one whose Lua does not answer.
func (p *Proxy) bySocket() (process, bool) {
	hs, err := holders(p.cfg.Sockets[0])
	if err != nil {
		p.cfg.Log.Warn("cannot look for a running proxy", "err", err)
		return process{}, false
	}
	for _, h := range hs {
		// During an upgrade, take the old master.
		if parent, ok := inspect(h.parent); p.ours(h) && (!ok || !p.ours(parent)) {
			return h, true
		}
	}
	return process{}, false
}

func (p *Proxy) ours(m process) bool {
	if p.cfg.Mode == Managed {
		return m.runs(p.cfg.Conf)
	}
	return m.isMaster() // its unit may name the configuration without -c
}

func (p *Proxy) watch(m process, child *os.Process) {
	p.master = m
	p.child = child
	p.known.Err = nil
	p.publish()
	wakeup.Send(p.wake)
	wakeup.Send(p.changed)
}

// forget drops a dead master, and reaps it when it was our child.
func (p *Proxy) forget() {
	if p.child != nil {
		_, _ = p.child.Wait() // its error log says how it ended
	}
	p.master = process{}
	p.child = nil
	p.publish()
}

// Run watches the master until ctx ends. In managed mode it restarts a master that died, and ends stray processes. At the end it stops the
// master or leaves it running, as Config.Stop says.
func (p *Proxy) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		m, watching, cancel := p.watched(ctx)
		if m.pid == 0 {
			select {
			case <-ctx.Done():
			case <-p.wake:
			}
			cancel()
			continue
		}
		err := p.supervise(watching, m)
		cancel()
		if err != nil {
			continue // ctx has ended, or there is another master to watch
		}
		p.noteExit(m)
		if p.cfg.Mode == Managed {
			p.restart(ctx)
		}
	}
	return p.end(context.WithoutCancel(ctx))
}

// watched gives the master to watch, and a context that ends when there is another one.
func (p *Proxy) watched(ctx context.Context) (process, context.Context, context.CancelFunc) {
	p.mu.Lock()
	defer p.mu.Unlock()
	ctx, p.unwatch = context.WithCancel(ctx)
	return p.master, ctx, p.unwatch
}

func (p *Proxy) noteExit(m process) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.master == m { // otherwise it has been replaced, and that was logged
		p.cfg.Log.Error("proxy master ended", "pid", m.pid)
		p.forget()
	}
	wakeup.Send(p.changed)
}

// The back-off of restarts.
const (
	firstRestart = 50 * time.Millisecond
	lastRestart  = 10 * time.Second
)

// restart starts the master until it runs. The first attempt is immediate, because nothing serves meanwhile.
func (p *Proxy) restart(ctx context.Context) {
	backoff := retry.Backoff{Initial: firstRestart, Max: lastRestart}
	for wait := backoff.Initial; ; wait = backoff.Next(wait) {
		err := p.startAgain(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		p.cfg.Log.Error("proxy not restarted", "err", err, "retryIn", wait)
		if !retry.Sleep(ctx, wait) {
			return
		}
	}
}

func (p *Proxy) startAgain(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.find(ctx) {
		return nil // Apply was faster, or it was one of two masters
	}
	p.known.Restarts++
	err := p.start(ctx, "")
	p.known.Err = err
	p.publish()
	return err
}

func (p *Proxy) end(ctx context.Context) error {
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

func (p *Proxy) files() []string {
	return append([]string{p.candidate(), p.lastGood()}, p.cfg.Sockets...)
}

// arguments are those of every run. Without -e, OpenResty begins with an alert that it cannot open logs/error.log.
func (p *Proxy) arguments(conf string, more ...string) []string {
	return append([]string{"-e", "stderr", "-p", filepath.Clean(p.cfg.Prefix) + "/", "-c", conf}, more...)
}

// pidArgument names a PID file to an nginx whose configuration names none. (A second "pid" is refused.)
func pidArgument(path string) []string { return []string{"-g", `pid "` + path + `";`} }

// runAs puts nginx into a session of its own, so that it outlives this process and cannot write to our terminal's input. If it runs as another
// user, it gets the one capability that it needs for its ports.
func runAs(user *syscall.Credential) *syscall.SysProcAttr {
	attributes := &syscall.SysProcAttr{Setsid: true, Credential: user}
	if user != nil {
		attributes.AmbientCaps = []uintptr{unix.CAP_NET_BIND_SERVICE}
	}
	return attributes
}
