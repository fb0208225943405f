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
	t      *testing.T
	cmd    *exec.Cmd
	master *os.File
	said   bytes.Buffer // everything that the command has written to the terminal
	read   int          // offset in output of the end of the last match of expectOutput
	roles  bytes.Buffer // not connected to the terminal; init prints RBAC roles here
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
		number, numberErr = unix.IoctlGetInt(int(fd), unix.TIOCGPTN)     //nolint:gosec // a file descriptor fits in an int
		unlockErr = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0) //nolint:gosec // a file descriptor fits in an int
	})
	product.Must(t, errors.Join(err, numberErr, unlockErr))
	if slave, err = os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	return master, slave
}

// startSession runs headgate in a network namespace, with its stdin and stderr connected to a new pseudo-terminal.
func start(t *testing.T, host *netns.Namespace, home string, args ...string) *session {
	t.Helper()
	master, slave := openTerminal(t)
	s := &session{t: t, master: master}
	s.cmd = exec.CommandContext(t.Context(), product.Binary(), args...) //nolint:gosec // runs the binary under test
	s.cmd.Env = append(os.Environ(), "HOME="+home)
	s.cmd.Dir = home
	s.cmd.Stdin, s.cmd.Stderr, s.cmd.Stdout = slave, slave, &s.roles
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	product.Must(t, host.Start(s.cmd))
	product.Must(t, slave.Close())
	return s
}

// expectOutput waits until the text appears on the terminal, after the previous match.
func (s *session) hears(words string) {
	s.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		if i := strings.Index(s.said.String()[s.read:], words); i >= 0 {
			s.read += i + len(words)
			return
		}
		if err := s.listen(deadline); err != nil {
			s.t.Fatalf("the command never printed %q: %v; output:\n%s", words, err, s.said.String())
		}
	}
}

// readOutput reads once from the terminal, and appends the result to output.
func (s *session) listen(deadline time.Time) error {
	if err := s.master.SetReadDeadline(deadline); err != nil {
		return err
	}
	buffer := make([]byte, 4096)
	n, err := s.master.Read(buffer)
	s.said.Write(bytes.ReplaceAll(buffer[:n], []byte("\r\n"), []byte("\n")))
	return err
}

func (s *session) types(text string) {
	s.t.Helper()
	if _, err := s.master.WriteString(text); err != nil {
		s.t.Fatal(err)
	}
}

// expectExit waits for the command to exit, and checks its exit code.
func (s *session) ends(code int) {
	s.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		err := s.listen(deadline)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			_ = s.cmd.Process.Kill() // the test fails below in any case
			_ = s.cmd.Wait()
			s.t.Fatalf("the command does not exit; output:\n%s", s.said.String())
		}
		if err != nil {
			break // EIO means that the command has closed its end of the terminal
		}
	}
	_ = s.cmd.Wait() // the exit code is checked below
	if got := s.cmd.ProcessState.ExitCode(); got != code {
		s.t.Fatalf("exit code %d, want %d; output:\n%s", got, code, s.said.String())
	}
}

const kubeconfig = `apiVersion: v1
kind: Config
current-context: a
contexts: [{name: a, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://192.0.2.1:6443"}}]
users: [{name: u, user: {token: very-secret-token}}]
`

// newEdgeHost creates a network namespace with the interface eth0, and a home directory that contains edge.kubeconfig.
func edge(t *testing.T) (host *netns.Namespace, home string) {
	t.Helper()
	product.LookAt(t)
	netns.Require(t)
	host, home = labhost.NewEdge(t, "edge").Namespace, t.TempDir()
	netns.NewLAN(t).Join(t, host, "eth0", netip.MustParsePrefix("192.0.2.11/24"))
	product.Must(t, os.WriteFile(filepath.Join(home, "edge.kubeconfig"), []byte(kubeconfig), 0o600))
	return host, home
}

func contains(t *testing.T, path string, lines ...string) {
	t.Helper()
	text, err := os.ReadFile(path)
	product.Must(t, err)
	for _, l := range lines {
		if !strings.Contains(string(text), l+"\n") {
			t.Errorf("%s has no line %q:\n%s", path, l, text)
		}
	}
}

func nothingIn(t *testing.T, dir string) {
	t.Helper()
	if entries, err := os.ReadDir(dir); err == nil && len(entries) > 0 {
		t.Errorf("%s was written: %v", dir, entries)
	}
}

const (
	askKubeconfig = "Kubeconfig of the cluster to read: "
	askVIPs       = "Addresses that the hosts share (VIPs), or nothing: "
	askPeers      = "Addresses of the other hosts, or nothing to add them later: "
)

// `headgate init` sets up the first host, and prints a token with which `headgate join` sets up the second. After invalid input, a
// prompt must show an error and ask again.
func TestTwoHostsAreSetUpByAnswers(t *testing.T) {
	host, home := edge(t)
	first := filepath.Join(home, "one", "headgate.yaml")
	s := start(t, host, home, "init", "--config", first)
	s.hears(askKubeconfig)
	for answer, refusal := range map[string]string{
		"":                       "write the path of a kubeconfig",
		"/no/such file":          "no such file or directory",
		"'edge.kubeconfig'":      "no such file or directory",
		"$(reboot)":              "no such file or directory",
		"kubeconfig-ünïcode-✓":   "no such file or directory",
		strings.Repeat("x", 300): "file name too long",
		home:                     "is a directory",
	} {
		s.types(answer + "\n")
		s.hears(refusal)
		s.hears(askKubeconfig)
	}
	s.types("  ~/edge.kubeconfig \n")
	s.hears(askVIPs)
	for answer, refusal := range map[string]string{
		"ten;reboot":              `"ten;reboot" is not an address`,
		"192.0.2.10, \"192.0.2.1": `is not an address`,
		"192.0.2.10 192.0.2.10":   "192.0.2.10",
		"127.0.0.1":               "127.0.0.1",
		"１９２.0.2.10":              "is not an address",
	} {
		s.types(answer + "\n")
		s.hears(refusal)
		s.hears(askVIPs)
	}
	s.types("192.0.2.10\n")
	s.hears("Interface that carries them [eth0]: ")
	s.types("eth7\n")
	s.hears("write one of eth0")
	s.hears("Interface that carries them [eth0]: ")
	s.types("\n")
	s.hears(askPeers)
	s.types("not a name!\n")
	s.hears("is neither an address nor a DNS name")
	s.hears(askPeers)
	s.types("192.0.2.12, edge3.example.com\n")
	s.hears("Next:")
	s.hears("\nheadgate join headgate-join-1.")
	s.ends(0)
	contains(t, first, `  peers: ["192.0.2.11", "192.0.2.12", "edge3.example.com"]`, `  interface: "eth0"`, `  addresses: ["192.0.2.10"]`,
		fmt.Sprintf("kubeconfig: %q", filepath.Join(home, "one", "kubeconfig")))
	if !strings.Contains(s.roles.String(), "kind: ClusterRole\n") || strings.Contains(s.said.String()+s.roles.String(), "very-secret-token") {
		t.Errorf("the output lacks the roles, or contains the token:\n%s%s", s.roles.String(), s.said.String())
	}

	line := s.said.String()[strings.Index(s.said.String(), "headgate-join-1."):]
	line, _, _ = strings.Cut(line, "\n")
	second := filepath.Join(home, "two", "headgate.yaml")
	j := start(t, host, home, "join", line, "--config", second)
	j.hears(askKubeconfig)
	j.types(filepath.Join(home, "edge.kubeconfig") + "\n")
	j.hears("Interface that carries them [eth0]: ")
	j.types("\n")
	j.hears("This host is set up for the group headgate")
	j.ends(0)
	contains(t, second, `  addresses: ["192.0.2.10"]`, `  interface: "eth0"`)

	// If the configuration file exists already, init fails before the first prompt.
	again := start(t, host, home, "init", "--config", first)
	again.hears("exists already: give --force")
	again.ends(1)
	if strings.Contains(again.said.String(), askKubeconfig) {
		t.Errorf("init prompted although the file exists:\n%s", again.said.String())
	}
}

func TestAHostThatSharesNothing(t *testing.T) {
	host, home := edge(t)
	file := filepath.Join(home, "etc", "headgate.yaml")
	s := start(t, host, home, "init", "--config", file)
	s.hears(askKubeconfig)
	s.types("edge.kubeconfig\n")
	s.hears(askVIPs)
	s.types("\n")
	s.hears("start it: systemctl enable --now headgate\n")
	s.ends(0)
	contains(t, file, fmt.Sprintf("kubeconfig: %q", filepath.Join(home, "etc", "kubeconfig")))
}

// Ctrl-C or Ctrl-D at a prompt ends the command at once, and no file is written.
func TestGivingUp(t *testing.T) {
	for name, key := range map[string]string{"Ctrl-C": ctrlC, "Ctrl-D": ctrlD} {
		t.Run(name, func(t *testing.T) {
			host, home := edge(t)
			dir := filepath.Join(home, "etc")
			s := start(t, host, home, "init", "--config", filepath.Join(dir, "headgate.yaml"))
			s.hears(askKubeconfig)
			s.types("edge.kubeconfig\n")
			s.hears(askVIPs)
			s.types(key)
			s.hears("no answer: nothing is written")
			s.ends(1)
			nothingIn(t, dir)
		})
	}
}
