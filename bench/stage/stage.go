package stage

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"headgate/internal/retry"
)

const (
	// exitTimeout is how long a child may take to exit after a signal. It is long, because a child that runs under the profiler
	// callgrind writes its profile before it exits.
	exitTimeout = time.Minute
	// PollInterval is the usual interval for polling a condition.
	PollInterval = 20 * time.Millisecond
)

// Stage owns the temporary folder and the child processes of one benchmark. It is not safe for concurrent use.
type Stage struct {
	// Dir is the temporary folder. It is world-readable, because nginx workers run as another user.
	Dir       string
	processes []*Process
}

// New creates a Stage with an empty folder. The caller must call Close.
func New() (*Stage, error) {
	dir, err := os.MkdirTemp("", "headgate-bench-")
	if err != nil {
		return nil, fmt.Errorf("make a folder: %w", err)
	}
	if err := os.Chmod(dir, 0o755); err != nil { // nginx's workers run as another user
		return nil, fmt.Errorf("open the folder: %w", err)
	}
	return &Stage{Dir: dir}, nil
}

// Close stops all processes in reverse order of their start, and removes the folder.
func (s *Stage) Close() error {
	var errs []error
	for _, p := range slices.Backward(s.processes) {
		errs = append(errs, p.stop())
	}
	errs = append(errs, os.RemoveAll(s.Dir))
	return errors.Join(errs...)
}

func (s *Stage) Folder(name string) (string, error) {
	path := filepath.Join(s.Dir, name)
	if err := os.MkdirAll(path, 0o755); err != nil { // nginx's workers run as another user
		return "", fmt.Errorf("make a folder: %w", err)
	}
	return path, nil
}

// Process is a child process that is stopped when its Stage is closed.
type Process struct {
	name         string
	cmd          *exec.Cmd
	logPath      string
	done         chan struct{} // closed when the process has exited
	err          error         // result of cmd.Wait; valid once done is closed
	priority     Priority
	detachedPIDs func() []int
}

// Start starts a process with a high CPU priority, and writes its output to a log file.
//
// Close kills the child's whole process group, but that misses descendants that have left the group, such as the nginx that headgate
// starts. detachedPIDs returns such descendants, so that Close can kill them too. It may be nil.
func (s *Stage) Start(ctx context.Context, name string, detachedPIDs func() []int, argv ...string) (*Process, error) {
	return s.StartWithPriority(ctx, HighPriority, name, detachedPIDs, argv...)
}

func (s *Stage) StartWithPriority(
	ctx context.Context, priority Priority, name string, detachedPIDs func() []int, argv ...string,
) (*Process, error) {
	log, err := os.OpenFile(filepath.Join(s.Dir, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("open the log of %s: %w", name, err)
	}
	defer func() { _ = log.Close() }()
	// Canceling ctx must not kill the process, because Close stops the processes in a defined order.
	cmd := exec.CommandContext(context.WithoutCancel(ctx), argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = childAttributes()
	// Some benchmarks start the program testcluster, which exits at the end of its standard input. An unused pipe keeps it running.
	if _, err := cmd.StdinPipe(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &Process{name: name, cmd: cmd, logPath: log.Name(), done: make(chan struct{}), priority: priority, detachedPIDs: detachedPIDs}
	go func() {
		p.err = cmd.Wait()
		close(p.done)
	}()
	s.processes = append(s.processes, p)
	return p, SetPriority(p.PID(), priority)
}

// childAttributes gives a child its own session, and makes it exit if the benchmark dies.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{
		// A separate session keeps Ctrl-C away from the child, and it makes comparisons fair. Linux divides CPU time among sessions first
		// (see "autogroup" in sched(7)). headgate's nginx always has its own session, so a competing proxy needs one too. Otherwise,
		// that proxy would have to split one share of CPU time with the benchmark.
		Setsid: true,
		// Linux sends this signal when the thread that started the child exits. In a Go program, that is normally when the program exits.
		// SIGTERM lets an nginx master stop its workers, whereas SIGKILL would leave them running.
		Pdeathsig: syscall.SIGTERM,
	}
}

func (p *Process) Kill(ctx context.Context, sig syscall.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil {
		return fmt.Errorf("signal %s: %w", p.name, err)
	}
	select {
	case <-p.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(exitTimeout):
		return fmt.Errorf("%s did not end within %s of %s", p.name, exitTimeout, sig)
	}
}

func (p *Process) WhileRunning(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		<-p.done
		cancel()
	}()
	return ctx
}

func (p *Process) PID() int { return p.cmd.Process.Pid }

// Await polls ready until it returns nil. It fails if the timeout expires, ctx ends or the process exits, and then includes the end of
// the log in the error.
func (p *Process) Await(ctx context.Context, timeout time.Duration, ready func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(PollInterval)
	defer tick.Stop()
	for {
		err := ready(ctx)
		if err == nil {
			// The priority is set for each thread. Start may have missed threads that the child was just creating, so set it again.
			return SetPriority(p.PID(), p.priority)
		}
		select {
		case <-p.done:
			return fmt.Errorf("%s ended (%w):\n%s", p.name, p.err, p.Tail())
		case <-ctx.Done():
			return fmt.Errorf("%s is not ready after %s: %w\n%s", p.name, timeout, err, p.Tail())
		case <-tick.C:
		}
	}
}

func (p *Process) FindLogLine(prefix string) (string, bool) {
	b, err := os.ReadFile(p.logPath)
	if err != nil {
		return "", false
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, prefix); ok && strings.HasSuffix(rest, "\n") {
			return strings.TrimSpace(rest), true
		}
	}
	return "", false
}

func (p *Process) Tail() string {
	b, err := os.ReadFile(p.logPath)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	return strings.Join(lines[max(0, len(lines)-15):], "\n")
}

func (p *Process) stop() error {
	var detached []int
	if p.detachedPIDs != nil {
		detached = p.detachedPIDs()
	}
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // The process may already have exited.
	var err error
	select {
	case <-p.done:
	case <-time.After(exitTimeout):
		err = fmt.Errorf("%s did not end within %s and was killed", p.name, exitTimeout)
	}
	processGroup := -p.PID()
	for _, pid := range append(detached, processGroup) {
		_ = syscall.Kill(pid, syscall.SIGKILL) // Usually, they have all exited by now.
	}
	<-p.done
	return err
}

// Wait sleeps for d, or until ctx ends, and returns ctx.Err().
func Wait(ctx context.Context, d time.Duration) error {
	retry.Sleep(ctx, d)
	return ctx.Err()
}

// Listens returns a condition for Await that passes once a TCP address accepts connections.
func Listens(address string) func(context.Context) error {
	return func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return fmt.Errorf("dial: %w", err)
		}
		return conn.Close()
	}
}
