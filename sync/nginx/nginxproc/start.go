package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/lazyregexp"
	"headgate/internal/statefile"
	"headgate/sync/nginx/luapush"
)

// ReloadError means that a configuration passed nginx -t, but that no worker came up with it. It also covers starts and upgrades.
type ReloadError struct {
	// Operation is "start", "reload" or "upgrade".
	Operation string
	// LogTail has the last lines that nginx logged during the operation.
	LogTail string
	// Taken lists the addresses that nginx could not bind because they are in use.
	Taken []TakenAddress
	Cause error
}

func (e *ReloadError) Error() string {
	if len(e.Taken) > 0 {
		conflicts := make([]string, len(e.Taken))
		for i, t := range e.Taken {
			conflicts[i] = t.String()
		}
		return fmt.Sprintf("%s nginx: %s, or listen elsewhere", e.Operation, strings.Join(conflicts, "; "))
	}
	s := fmt.Sprintf("%s nginx: no worker of the new generation reported: %v", e.Operation, e.Cause)
	if e.LogTail != "" {
		s += "; nginx says: " + e.LogTail
	}
	return s
}

func (e *ReloadError) Unwrap() error { return e.Cause }

func (p *Proxy) newReloadError(operation string, diagnosis *failureDiagnosis, cause error) *ReloadError {
	tail := diagnosis.newLogLines()
	e := &ReloadError{Operation: operation, LogTail: tail, Taken: p.findAddressesInUse(diagnosis.addressesToBind), Cause: cause}
	for _, address := range parseBindFailures(tail) {
		if !slices.ContainsFunc(e.Taken, func(t TakenAddress) bool { return t.Address == address }) {
			e.Taken = append(e.Taken, TakenAddress{Address: address}) // only the log has this conflict, so the other process is unknown
		}
	}
	return e
}

// bindFailed matches nginx's log message for EADDRINUSE (98). nginx logs it for each of its five attempts.
var bindFailed = lazyregexp.New(`bind\(\) to (\S+) failed \(98: `)

func parseBindFailures(log string) []string {
	var all []string
	for _, m := range bindFailed.FindAllStringSubmatch(log, -1) {
		if !slices.Contains(all, m[1]) {
			all = append(all, m[1])
		}
	}
	return all
}

var (
	errExited = errors.New("the master ended")
	errGaveUp = errors.New("nginx rejected the new configuration")
)

const anyGeneration = ""

func (p *Proxy) reload(ctx context.Context, generation string, addressesToBind []listenAddress) error {
	diagnosis := p.prepareDiagnosis(addressesToBind)
	if err := p.triggerReload(ctx); err != nil {
		return err
	}
	isReady := func(s luapush.State) bool { return hasWorkerOf(s, generation) }
	if err := p.awaitState(ctx, diagnosis, isReady, p.master); err != nil {
		return p.newReloadError("reload", diagnosis, err)
	}
	return nil
}

func (p *Proxy) triggerReload(ctx context.Context) error {
	err := p.signalReload(p.master)
	if p.cfg.ReloadUnit == nil || !errors.Is(err, os.ErrPermission) {
		return err
	}
	return p.cfg.ReloadUnit(ctx)
}

func hasWorkerOf(s luapush.State, generation string) bool {
	for _, w := range s.Workers {
		if generation == anyGeneration || w.Generation == generation {
			return true
		}
	}
	return false
}

// The workers of a dead master ("orphans") may still be running. The new master inherits their listening sockets, and they serve until
// the new workers are ready. If the sockets cannot be inherited, the orphans are stopped first.
func (p *Proxy) start(ctx context.Context, generation string) error {
	inherited := p.copyOrphanSockets()
	defer inherited.close()
	return p.startWith(ctx, generation, inherited)
}

func (p *Proxy) startWith(ctx context.Context, generation string, inherited inheritedSockets) error {
	if inherited.isEmpty() {
		if err := p.cleanUpBeforeStart(ctx); err != nil {
			return err
		}
	}
	out, err := os.OpenFile(p.cfg.Output, os.O_WRONLY|os.O_CREATE|os.O_APPEND, confMode)
	if err != nil {
		return fmt.Errorf("open the output of nginx: %w", err)
	}
	defer func() { _ = out.Close() }() // nginx has its own copy of the descriptor
	diagnosis := p.prepareDiagnosis(p.configuredAddresses())
	cmd := exec.CommandContext(context.WithoutCancel(ctx), p.cfg.Binary, p.arguments(p.cfg.Conf)...)
	cmd.Env = append(nginxEnv(), inherited.environment()...)
	cmd.ExtraFiles = inherited.files
	cmd.Dir = p.cfg.Prefix
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = processAttributes(p.cfg.RunAs)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start nginx: %w", err)
	}
	inherited.close() // close our copies; if nginx exited, they would keep the ports open, and new connections would hang
	pid := cmd.Process.Pid
	master, ok := inspectProcess(pid)
	if !ok {
		master = process{pid: pid} // nginx has already exited; the waits below report that
	}
	if !inherited.isEmpty() {
		if err := p.replaceOrphans(ctx, diagnosis, master, inherited); err != nil {
			return errors.Join(p.newReloadError("start", diagnosis, err), p.abortStart(ctx, cmd.Process, master))
		}
	}
	isReady := func(s luapush.State) bool { return s.MasterPID == pid && hasWorkerOf(s, generation) }
	err = p.awaitState(ctx, diagnosis, isReady, master)
	if err != nil {
		return errors.Join(p.newReloadError("start", diagnosis, err), p.abortStart(ctx, cmd.Process, master))
	}
	master, _ = inspectProcess(pid) // read /proc again, because nginx has changed its process title by now
	p.cfg.Log.Info("proxy started", "pid", pid)
	p.setMaster(master, cmd.Process)
	return nil
}

// abortStart terminates a master that failed to come up, together with its workers. If the master has already died, its workers are left
// running, because they may be serving requests.
func (p *Proxy) abortStart(ctx context.Context, child *os.Process, master process) error {
	if !master.alive() {
		_, _ = child.Wait() // the error log has the cause
		return nil
	}
	// The negative PID signals the whole process group. It contains only nginx's processes, because the master has its own session.
	err := unix.Kill(-master.pid, unix.SIGTERM)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	if waitErr := master.wait(ctx); waitErr != nil {
		err = errors.Join(err, unix.Kill(-master.pid, unix.SIGKILL))
	}
	_, _ = child.Wait()             // the error log has the cause
	if errors.Is(err, unix.ESRCH) { // the processes had already exited
		err = nil
	}
	return err
}

// bindTimeout is the delay before checking for port conflicts. By then, nginx has made its five attempts to bind, half a second apart
// (ngx_open_listening_sockets).
const bindTimeout = 3 * time.Second

func (p *Proxy) awaitState(ctx context.Context, diagnosis *failureDiagnosis, done func(luapush.State) bool, master process) error {
	var failure error
	nextPortCheck := time.Now().Add(bindTimeout)
	// Begin with a short timeout, because there may be no worker to respond. Double it whenever it expires, because an nginx with hundreds
	// of workers on an overloaded host can need longer for every response.
	const maxRequestTimeout = 4 * time.Second
	requestTimeout := time.Second
	err := p.pollMasterUntil(ctx, master, 10*time.Millisecond, func() bool {
		if !master.alive() {
			failure = errExited
			return true
		}
		requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		s, err := p.cfg.Observer.State(requestCtx)
		if err == nil && done(s) {
			return true
		}
		if requestCtx.Err() != nil {
			requestTimeout = min(2*requestTimeout, maxRequestTimeout)
		}
		if hasFatalError(diagnosis.newLogLines()) {
			failure = errGaveUp
			return true
		}
		if time.Now().After(nextPortCheck) {
			if len(p.findAddressesInUse(diagnosis.addressesToBind)) > 0 {
				failure = errGaveUp
				return true
			}
			nextPortCheck = time.Now().Add(bindTimeout) // counted from the end of the check, which can take seconds on a busy host
		}
		return false
	})
	return errors.Join(failure, err)
}

// hasFatalError reports whether the log shows that nginx has given up on a configuration, so that waiting longer is pointless.
func hasFatalError(log string) bool {
	return strings.Contains(log, "[emerg]") || strings.Contains(log, "init_by_lua error")
}

// Orphaned workers and stale socket files would keep a new master from starting.
func (p *Proxy) cleanUpBeforeStart(ctx context.Context) error {
	if err := p.stopOrphans(ctx); err != nil {
		return err
	}
	for _, s := range p.cfg.Sockets {
		if err := removeDeadSocket(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func removeDeadSocket(ctx context.Context, path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("check the socket %s: %w", path, err)
	}
	if info.Mode().Type() != os.ModeSocket {
		return fmt.Errorf("%s is not a socket: move it away, because the proxy creates its socket there", path)
	}
	dialer := net.Dialer{Timeout: time.Second}
	conn, err := dialer.DialContext(ctx, "unix", path)
	if err == nil {
		return errors.Join(fmt.Errorf("another process listens on %s: stop it, or choose another runtimeDir", path), conn.Close())
	}
	return statefile.Remove(path)
}

func (p *Proxy) stop(ctx context.Context) error {
	errs := []error{p.stopProcesses(ctx)}
	for _, f := range p.filesToRemoveOnStop() {
		errs = append(errs, statefile.Remove(f))
	}
	return errors.Join(errs...)
}

func (p *Proxy) stopProcesses(ctx context.Context) error {
	var errs []error
	// During a binary upgrade there are two masters. The old master resumes when the new one is gone, so it must be stopped too.
	const maxMasters = 2
	for range maxMasters {
		if found := p.findOrAdoptMaster(ctx); !found { // The call also sets p.master, which stopMaster then stops.
			break
		}
		errs = append(errs, p.stopMaster(ctx))
	}
	errs = append(errs, p.stopOrphans(ctx))
	return errors.Join(errs...)
}

func (p *Proxy) stopMaster(ctx context.Context) error {
	var errs []error
	steps := []struct {
		signal unix.Signal
		wait   time.Duration
	}{
		{unix.SIGQUIT, p.cfg.StopTimeout},
		{unix.SIGTERM, 2 * time.Second},
		{unix.SIGKILL, 2 * time.Second},
	}
	for _, step := range steps {
		if err := p.master.signal(step.signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
			errs = append(errs, err)
		}
		waitCtx, cancel := context.WithTimeout(ctx, step.wait)
		err := p.master.wait(waitCtx)
		cancel()
		if err == nil {
			break
		}
	}
	p.cfg.Log.Info("proxy stopped", "pid", p.master.pid)
	p.forgetMaster()
	return errors.Join(errs...)
}

type failureDiagnosis struct {
	paths   []string
	offsets []int64 // the size of each file in paths when prepareDiagnosis was called
	// addressesToBind lists the addresses that nginx is about to bind. They are checked for conflicts directly, because there is no log file
	// to read if systemd runs nginx.
	addressesToBind []listenAddress
}

func (p *Proxy) configuredAddresses() []listenAddress {
	text, err := os.ReadFile(p.cfg.Conf)
	if err != nil {
		return nil // nginx reports that itself
	}
	return parseListenAddresses(text)
}

// Call prepareDiagnosis before an operation, so that newLogLines returns only the lines of that operation.
func (p *Proxy) prepareDiagnosis(addressesToBind []listenAddress) *failureDiagnosis {
	diagnosis := &failureDiagnosis{addressesToBind: addressesToBind}
	for _, path := range []string{p.cfg.ErrorLog, p.cfg.Output} {
		if path == "" {
			continue
		}
		var size int64
		if info, err := os.Stat(path); err == nil {
			size = info.Size()
		}
		diagnosis.paths = append(diagnosis.paths, path)
		diagnosis.offsets = append(diagnosis.offsets, size)
	}
	return diagnosis
}

func (diagnosis *failureDiagnosis) newLogLines() string {
	var lines []string
	for i, path := range diagnosis.paths {
		lines = append(lines, readLinesAfter(path, diagnosis.offsets[i])...)
	}
	return strings.Join(lines, " | ")
}

func readLinesAfter(path string, offset int64) []string {
	const maxBytes = 2048
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil || info.Size() <= offset {
		return nil
	}
	start := max(offset, info.Size()-maxBytes)
	text, err := io.ReadAll(io.NewSectionReader(f, start, info.Size()-start))
	if err != nil {
		return nil
	}
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}
