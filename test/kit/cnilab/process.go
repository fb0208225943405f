package cnilab

import (
	"context"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"headgate/test/kit/product"
)

// Process is a daemon on a host. It must run until it is stopped or the test ends.
type Process struct {
	Log product.Log

	lab     *Lab
	name    string
	cmd     *exec.Cmd
	ended   chan struct{}
	stopped bool
}

func (h *Host) start(name string, argv ...string) *Process {
	t := h.lab.t
	p := &Process{lab: h.lab, name: name + " on " + h.Name, ended: make(chan struct{})}
	p.cmd = exec.CommandContext(context.WithoutCancel(t.Context()), argv[0], argv[1:]...)
	p.cmd.Stdout, p.cmd.Stderr = &p.Log, &p.Log
	p.cmd.WaitDelay = time.Second // nginx outlives a daemon that is killed
	// kube-proxy and flannel end when this pipe closes, so they do not outlive a test that is killed.
	_, err := p.cmd.StdinPipe()
	h.lab.must(err)
	h.lab.must(h.Namespace.Start(p.cmd))
	go func() {
		defer close(p.ended)
		_ = p.cmd.Wait()
	}()
	t.Cleanup(func() {
		p.Stop(syscall.SIGTERM)
		if t.Failed() {
			t.Logf("log of %s:\n%s", p.name, tail(p.Log.String()))
		}
	})
	return p
}

// Stop sends a signal and waits for the end.
func (p *Process) Stop(signal syscall.Signal) {
	if p.stopped {
		return
	}
	p.stopped = true
	if err := p.cmd.Process.Signal(signal); err != nil {
		p.lab.t.Errorf("%s ended by itself: %v", p.name, err)
	}
	select {
	case <-p.ended:
	case <-time.After(WaitTimeout):
		_ = p.cmd.Process.Kill()
		p.lab.t.Errorf("%s did not stop", p.name)
	}
}

// tail returns the end of a log, without klog's informational lines and the holes of a sparse file.
func tail(log string) string {
	var kept []string
	for line := range strings.Lines(strings.ReplaceAll(log, "\x00", "")) {
		if !strings.HasPrefix(line, "I") {
			kept = append(kept, line)
		}
	}
	return strings.Join(kept[max(0, len(kept)-60):], "")
}
