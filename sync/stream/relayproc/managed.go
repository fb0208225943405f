package relayproc

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"headgate/sync/stream/relay"
)

const (
	startTimeout = 30 * time.Second
	stopTimeout  = 5 * time.Second
)

// Managed starts the stream process, from this binary, when the first stream needs it. Like a managed nginx, it outlives the daemon.
type Managed struct {
	// Args are those of the command, and Output is the file of its log.
	Args   []string
	Output string
	// As is the user that root runs it as; nil means the daemon's.
	As             *syscall.Credential
	StopWithDaemon bool

	child *os.Process   // nil before the first start
	ended chan struct{} // closed when child has ended
}

// start returns once the process answers.
func (m *Managed) start(ctx context.Context, dir string) error {
	if !relay.Runs(dir) {
		if err := m.spawn(ctx); err != nil {
			return fmt.Errorf("start the stream process: %w", err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		_, err := relay.Ask(ctx, dir)
		if err == nil {
			return nil
		}
		select {
		case <-m.ended:
			return fmt.Errorf("the stream process has ended; see %s", m.Output)
		case <-ctx.Done():
			return err
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func (m *Managed) spawn(ctx context.Context) error {
	out, err := os.OpenFile(m.Output, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o640)
	if err != nil {
		return err
	}
	defer func() { _ = out.Close() }() // the child has its own
	// Through /proc, because the other user may not be allowed into the binary's folder.
	cmd := exec.CommandContext(context.WithoutCancel(ctx), "/proc/self/exe", m.Args...)
	cmd.Args[0] = os.Args[0]
	cmd.Dir = "/"
	cmd.Env = []string{}
	cmd.Stdout = out
	cmd.Stderr = out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: m.As}
	if may, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_NET_BIND_SERVICE, 0, 0, 0); m.As != nil && may == 1 {
		cmd.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_NET_BIND_SERVICE}
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan struct{})
	m.child = cmd.Process
	m.ended = ended
	go func() {
		_ = cmd.Wait() // its log says why
		close(ended)
	}()
	return nil
}

// prepareLog creates the access log for a process that may not. If that fails, the process says so. m may be nil.
func (m *Managed) prepareLog(path string) {
	if m == nil || m.As == nil || path == "" {
		return
	}
	if f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o640); err == nil {
		_ = f.Chown(int(m.As.Uid), -1)
		_ = f.Close()
	}
}

// leave ends the process if it is to stop with the daemon. m may be nil.
func (m *Managed) leave(ctx context.Context, dir string) {
	if m == nil || !m.StopWithDaemon {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	_ = relay.Stop(ctx, dir) // mostly there is none
	for relay.Runs(dir) && ctx.Err() == nil {
		<-time.After(10 * time.Millisecond)
	}
	if m.child != nil {
		_ = m.child.Kill() // if it hangs, or has only just started
		<-m.ended
	}
}
