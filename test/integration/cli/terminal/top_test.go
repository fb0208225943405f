package terminal

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/test/kit/product"
)

func TestTopIsLiveAndRestoresTheTerminal(t *testing.T) {
	g := product.NewGateway(t, "")
	g.Start()
	g.Settle(t)
	master, slave := openTerminal(t)
	defer func() { _ = slave.Close() }()
	s := &session{
		t: t, master: master, cmd: exec.CommandContext(t.Context(), product.Binary(), "top", "--interval", "100ms", "--config", g.Config),
	}
	s.cmd.Env = append(os.Environ(), "TERM=xterm")
	s.cmd.Stdin, s.cmd.Stdout, s.cmd.Stderr = slave, slave, slave
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	product.Must(t, s.cmd.Start())
	press := func(key string) {
		if _, err := master.WriteString(key); err != nil {
			t.Fatal(err)
		}
	}
	// The second occurrence shows that the screen refreshes.
	s.expectOutput("No requests")
	s.expectOutput("No requests")
	press("e") // switches to the view of errors
	s.expectOutput("No errors")
	press("c")
	s.expectOutput("No finished requests in the last")
	s.expectOutput("t: requests or time")
	// Make the daemon unreachable.
	product.Must(t, os.Remove(g.RuntimeDir+"/admin/admin.sock"))
	s.expectOutput("Waiting for the daemon")
	press("q")
	s.expectOutput("\x1b[?1049l") // the escape sequence that leaves the alternate screen
	if err := s.cmd.Wait(); err != nil {
		t.Error(err)
	}
	if modes, err := unix.IoctlGetTermios(int(slave.Fd()), unix.TCGETS); err != nil || modes.Lflag&unix.ECHO == 0 {
		t.Errorf("the terminal is left without echo: %v", err)
	}
}
