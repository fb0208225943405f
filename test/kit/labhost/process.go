package labhost

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/internal/process"
	"headgate/test/kit/netns"
)

// Process is a program that runs on a simulated host, in its own process group. It is killed when the test ends.
type Process struct {
	cmd      *exec.Cmd
	logPath  string
	logStart int           // the offset at which this process's output starts; earlier processes may share the file
	ended    chan struct{} // closed when the process has exited
	// children are the PIDs of the child processes at the time of the last Signal. Wait uses them to wait for the children, too.
	children []int
	// leftChildren means that the process group has outlived the process. It is valid once ended is closed.
	leftChildren bool
}

// Run starts a program in the host's network namespace. Its output is appended to the file <name>.log in h.LogDir.
func (h *Host) Run(t testing.TB, name string, argv ...string) *Process {
	t.Helper()
	if h.LogDir == "" {
		h.LogDir = t.TempDir()
	}
	p := &Process{logPath: filepath.Join(h.LogDir, name+".log"), ended: make(chan struct{})}
	out, err := os.OpenFile(p.logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = out.Close() }()
	if info, err := out.Stat(); err == nil {
		p.logStart = int(info.Size())
	}
	p.cmd = exec.Command(argv[0], argv[1:]...) //nolint:noctx // ended by signals
	p.cmd.Stdout, p.cmd.Stderr = out, out
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// Keep a pipe to the program's standard input. kube-proxy and flannel, as the tests run them, end when that pipe closes. So they do not
	// outlive a test that is killed.
	if _, err := p.cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := h.Namespace.Start(p.cmd); err != nil {
		t.Fatalf("start %s on %s: %v", name, h.Name, err)
	}
	go func() {
		_ = p.cmd.Wait()
		p.leftChildren = syscall.Kill(-p.PID(), 0) == nil
		close(p.ended)
	}()
	t.Cleanup(p.killGroup)
	return p
}

// In a long test, any program of the machine may get the PID of an ended process. The kernel reuses it only once the group is empty.
func (p *Process) killGroup() {
	if p.Running() || (p.leftChildren && Ended(p.PID())) {
		_ = syscall.Kill(-p.PID(), syscall.SIGKILL)
	}
	<-p.ended
}

func (p *Process) Running() bool {
	select {
	case <-p.ended:
		return false
	default:
		return true
	}
}

// ExitCode returns the exit code of a process that has ended, or -1 if a signal ended it.
func (p *Process) ExitCode() int { return p.cmd.ProcessState.ExitCode() }

// EndedBy reports whether a process that has ended was killed by the signal.
func (p *Process) EndedBy(signal syscall.Signal) bool {
	status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus)
	return ok && status.Signaled() && status.Signal() == signal
}

func (p *Process) Log() string {
	text, err := os.ReadFile(p.logPath)
	if err != nil {
		return err.Error()
	}
	return string(text[min(p.logStart, len(text)):])
}

func (p *Process) Tail() string { return Tail(p.Log()) }

// LogOf returns the output of all processes that Run has started under a name.
func (h *Host) LogOf(name string) string {
	return (&Process{logPath: filepath.Join(h.LogDir, name+".log")}).Log()
}

// Tail returns the last 60 lines of a log, for the output of a failed test.
func Tail(log string) string {
	const lines = 60
	all := strings.Split(strings.TrimSpace(log), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// Stop sends a signal to the process but not to its children, and waits until it has ended. For example, nginx outlives a daemon that is
// stopped with SIGKILL. It is an error if the process had ended before.
func (p *Process) Stop(signal syscall.Signal) error {
	if err := p.cmd.Process.Signal(signal); err != nil {
		return fmt.Errorf("the process has ended by itself: %w", err)
	}
	select {
	case <-p.ended:
		return nil
	case <-time.After(waitTimeout):
		_ = p.cmd.Process.Kill()
		return fmt.Errorf("the process did not stop within %s", waitTimeout)
	}
}

// Signal sends a signal to the whole process group.
func (p *Process) Signal(t testing.TB, sig syscall.Signal) {
	t.Helper()
	p.children = Children(p.cmd.Process.Pid)
	if err := syscall.Kill(-p.cmd.Process.Pid, sig); err != nil {
		t.Fatalf("signal %s: %v\n%s", p.cmd.Path, err, p.Tail())
	}
}

// Freeze suspends the process group with SIGSTOP, and waits until the signal has taken effect.
func (p *Process) Freeze(t testing.TB) {
	t.Helper()
	p.Signal(t, syscall.SIGSTOP)
	const stoppedState = 'T'
	netns.Eventually(t, waitTimeout, p.cmd.Path+" is frozen", func() bool { return processState(p.PID()) == stoppedState })
}

// Wait waits until the process has exited, along with the children that it had at the last Signal.
func (p *Process) Wait(t testing.TB) {
	t.Helper()
	select {
	case <-p.ended:
	case <-time.After(waitTimeout):
		t.Fatalf("%s did not end within %s:\n%s", p.cmd.Path, waitTimeout, p.Tail())
	}
	for _, pid := range p.children {
		netns.Eventually(t, waitTimeout, "the children of "+p.cmd.Path+" end", func() bool { return Ended(pid) })
	}
}

// Ended reports whether the process with this ID has ended.
func Ended(pid int) bool { return processState(pid) == zombieState }

// zombieState is the state of a process that has exited. A zombie holds no resources, so we do not wait until it is reaped.
const zombieState = 'Z'

// processState returns the state letter of a process (proc_pid_stat(5)), or zombieState if the process does not exist.
func processState(pid int) byte { return cmp.Or(process.ByPID(pid).State(), zombieState) }

// Children is [netns.Children] for a process that may have ended.
func Children(pid int) []int {
	children, _ := netns.Children(pid) // an ended process has none
	return children
}

func (p *Process) PID() int { return p.cmd.Process.Pid }
