// Package terminal tests the interactive prompts of `headgate init` and `headgate join`. It uses a pseudo-terminal, so that Ctrl-C and
// Ctrl-D work as they do for a user.
package terminal

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// waitTimeout is much longer than a prompt takes to appear, even on a machine that is busy with other tests.
const waitTimeout = 2 * time.Minute

// The terminal driver turns Ctrl-C into SIGINT, and Ctrl-D into end of input.
const (
	ctrlC = "\x03"
	ctrlD = "\x04"
)

// session is a headgate command that runs in a pseudo-terminal. The test plays the user.
type session struct {
	t        *testing.T
	cmd      *exec.Cmd
	master   *os.File
	output   bytes.Buffer // everything that the command has written to the terminal
	consumed int          // offset in output of the end of the last match of expectOutput
	stdout   bytes.Buffer // not connected to the terminal; init prints RBAC roles here
}

// openTerminal makes a pseudo-terminal (pts(4)).
func openTerminal(t *testing.T) (master, slave *os.File) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK, 0)
	product.Must(t, err)
	t.Cleanup(func() { _ = master.Close() })
	conn, err := master.SyscallConn() // master.Fd would switch the file to blocking mode
	product.Must(t, err)
	number := 0
	var numberErr, unlockErr error
	err = conn.Control(func(fd uintptr) {
		number, numberErr = unix.IoctlGetInt(int(fd), unix.TIOCGPTN)     // the number of the slave in /dev/pts
		unlockErr = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0) // unlocks the slave, so that it can be opened
	})
	product.Must(t, errors.Join(err, numberErr, unlockErr))
	if slave, err = os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	return master, slave
}

func startSession(t *testing.T, host *netns.Namespace, home string, args ...string) *session {
	t.Helper()
	master, slave := openTerminal(t)
	s := &session{t: t, master: master}
	s.cmd = exec.CommandContext(t.Context(), product.Binary(), args...)
	s.cmd.Env = append(os.Environ(), "HOME="+home)
	s.cmd.Dir = home
	s.cmd.Stdin, s.cmd.Stderr, s.cmd.Stdout = slave, slave, &s.stdout
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true} // Make it the controlling terminal, so that Ctrl-C sends SIGINT.
	product.Must(t, host.Start(s.cmd))
	product.Must(t, slave.Close())
	return s
}

func (s *session) expectOutput(text string) {
	s.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		if i := strings.Index(s.output.String()[s.consumed:], text); i >= 0 {
			s.consumed += i + len(text)
			return
		}
		if err := s.readOutput(deadline); err != nil {
			s.t.Fatalf("the command never printed %q: %v; output:\n%s", text, err, s.output.String())
		}
	}
}

func (s *session) readOutput(deadline time.Time) error {
	if err := s.master.SetReadDeadline(deadline); err != nil {
		return err
	}
	buffer := make([]byte, 4096)
	n, err := s.master.Read(buffer)
	s.output.Write(bytes.ReplaceAll(buffer[:n], []byte("\r\n"), []byte("\n")))
	return err
}

func (s *session) typeText(text string) {
	s.t.Helper()
	if _, err := s.master.WriteString(text); err != nil {
		s.t.Fatal(err)
	}
}

func (s *session) expectExit(code int) {
	s.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		err := s.readOutput(deadline)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			_ = s.cmd.Process.Kill() // the test fails below in any case
			_ = s.cmd.Wait()
			s.t.Fatalf("the command does not exit; output:\n%s", s.output.String())
		}
		if err != nil {
			break // EIO means that the command has closed its end of the terminal
		}
	}
	_ = s.cmd.Wait() // the exit code is checked below
	if got := s.cmd.ProcessState.ExitCode(); got != code {
		s.t.Fatalf("exit code %d, want %d; output:\n%s", got, code, s.output.String())
	}
}

const kubeconfig = `apiVersion: v1
kind: Config
current-context: a
contexts: [{name: a, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://192.0.2.1:6443"}}]
users: [{name: u, user: {token: very-secret-token}}]
`

func newEdgeHost(t *testing.T) (host *netns.Namespace, home string) {
	t.Helper()
	product.DependOnSources(t)
	netns.Require(t)
	host, home = labhost.NewEdge(t, "edge").Namespace, t.TempDir()
	netns.NewLAN(t).Join(t, host, "eth0", netip.MustParsePrefix("192.0.2.11/24"))
	product.Must(t, os.WriteFile(filepath.Join(home, "edge.kubeconfig"), []byte(kubeconfig), 0o600))
	return host, home
}

func assertFileHasLines(t *testing.T, path string, lines ...string) {
	t.Helper()
	text, err := os.ReadFile(path)
	product.Must(t, err)
	for _, l := range lines {
		if !strings.Contains(string(text), l+"\n") {
			t.Errorf("%s has no line %q:\n%s", path, l, text)
		}
	}
}

func assertDirEmpty(t *testing.T, dir string) {
	t.Helper()
	if entries, err := os.ReadDir(dir); err == nil && len(entries) > 0 {
		t.Errorf("%s was written: %v", dir, entries)
	}
}

const (
	kubeconfigPrompt = "Kubeconfig of the cluster to read: "
	vipsPrompt       = "Addresses that the hosts share (VIPs), or nothing: "
	peersPrompt      = "Addresses of the other hosts, or nothing to add them later: "
)

func TestInteractiveInitAndJoin(t *testing.T) {
	host, home := newEdgeHost(t)
	firstConfig := filepath.Join(home, "one", "headgate.yaml")
	s := startSession(t, host, home, "init", "--config", firstConfig)
	s.expectOutput(kubeconfigPrompt)
	for input, wantError := range map[string]string{
		"":                       "write the path of a kubeconfig",
		"/no/such file":          "no such file or directory",
		"'edge.kubeconfig'":      "no such file or directory",
		"$(reboot)":              "no such file or directory",
		"kubeconfig-ünïcode-✓":   "no such file or directory",
		strings.Repeat("x", 300): "file name too long",
		home:                     "is a directory",
	} {
		s.typeText(input + "\n")
		s.expectOutput(wantError)
		s.expectOutput(kubeconfigPrompt)
	}
	s.typeText("  ~/edge.kubeconfig \n")
	s.expectOutput(vipsPrompt)
	for input, wantError := range map[string]string{
		"ten;reboot":              `"ten;reboot" is not an address`,
		"192.0.2.10, \"192.0.2.1": `is not an address`,
		"192.0.2.10 192.0.2.10":   "192.0.2.10",
		"127.0.0.1":               "127.0.0.1",
		"１９２.0.2.10":              "is not an address", // full-width digits
	} {
		s.typeText(input + "\n")
		s.expectOutput(wantError)
		s.expectOutput(vipsPrompt)
	}
	s.typeText("192.0.2.10\n")
	s.expectOutput("Interface that carries the VIPs [eth0]: ")
	s.typeText("eth7\n")
	s.expectOutput("write one of eth0")
	s.expectOutput("Interface that carries the VIPs [eth0]: ")
	s.typeText("\n")
	s.expectOutput(peersPrompt)
	s.typeText("not a name!\n")
	s.expectOutput("is neither an address nor a DNS name")
	s.expectOutput(peersPrompt)
	s.typeText("192.0.2.12, edge3.example.com\n")
	s.expectOutput("Next:")
	s.expectOutput("\nheadgate join headgate-join-1.")
	s.expectExit(0)
	assertFileHasLines(t, firstConfig, `  members: ["192.0.2.11", "192.0.2.12", "edge3.example.com"]`, `  interface: "eth0"`,
		`  addresses: ["192.0.2.10"]`,
		fmt.Sprintf("kubeconfig: %q", filepath.Join(home, "one", "kubeconfig")))
	if !strings.Contains(s.stdout.String(), "kind: ClusterRole\n") ||
		strings.Contains(s.output.String()+s.stdout.String(), "very-secret-token") {
		t.Errorf("the output lacks the roles, or contains the kubeconfig's token:\n%s%s", s.stdout.String(), s.output.String())
	}

	joinToken := s.output.String()[strings.Index(s.output.String(), "headgate-join-1."):]
	joinToken, _, _ = strings.Cut(joinToken, "\n")
	secondConfig := filepath.Join(home, "two", "headgate.yaml")
	join := startSession(t, host, home, "join", joinToken, "--config", secondConfig)
	join.expectOutput(kubeconfigPrompt)
	join.typeText(filepath.Join(home, "edge.kubeconfig") + "\n")
	join.expectOutput("Interface that carries the VIPs [eth0]: ")
	join.typeText("\n")
	join.expectOutput("This host is set up for the group headgate")
	join.expectExit(0)
	assertFileHasLines(t, secondConfig, `  addresses: ["192.0.2.10"]`, `  interface: "eth0"`)

	// If the configuration file exists already, init fails before the first prompt.
	again := startSession(t, host, home, "init", "--config", firstConfig)
	again.expectOutput("exists already: give --force")
	again.expectExit(1)
	if strings.Contains(again.output.String(), kubeconfigPrompt) {
		t.Errorf("init prompted although the file exists:\n%s", again.output.String())
	}
}

func TestInteractiveInitWithoutVIPs(t *testing.T) {
	host, home := newEdgeHost(t)
	file := filepath.Join(home, "etc", "headgate.yaml")
	s := startSession(t, host, home, "init", "--config", file)
	s.expectOutput(kubeconfigPrompt)
	s.typeText("edge.kubeconfig\n")
	s.expectOutput(vipsPrompt)
	s.typeText("\n")
	s.expectOutput("start it: systemctl enable --now headgate\n")
	s.expectExit(0)
	assertFileHasLines(t, file, fmt.Sprintf("kubeconfig: %q", filepath.Join(home, "etc", "kubeconfig")))
}

func TestAbortingAPrompt(t *testing.T) {
	for name, key := range map[string]string{"Ctrl-C": ctrlC, "Ctrl-D": ctrlD} {
		t.Run(name, func(t *testing.T) {
			host, home := newEdgeHost(t)
			dir := filepath.Join(home, "etc")
			s := startSession(t, host, home, "init", "--config", filepath.Join(dir, "headgate.yaml"))
			s.expectOutput(kubeconfigPrompt)
			s.typeText("edge.kubeconfig\n")
			s.expectOutput(vipsPrompt)
			s.typeText(key)
			s.expectOutput("the question was not answered, so no file was written")
			s.expectExit(1)
			assertDirEmpty(t, dir)
		})
	}
}
