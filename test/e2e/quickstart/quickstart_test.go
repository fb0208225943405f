// Package quickstart tests scripts/quickstart.sh, the first command in the README. It checks the script's example requests, that an
// edited manifest takes effect, and that the script cleans up after itself. It runs the real binary and nginx on the script's fixed
// ports. It is also the short run of `make test`, so it has one case each of Gateway API and of access control.
package quickstart

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

const (
	root    = "../../.."
	timeout = 2 * time.Minute // long enough for a machine that is compiling at the same time
)

// scriptRun is one execution of the script. It runs in its own Unix session, by which the test finds all its processes.
type scriptRun struct {
	cmd         *exec.Cmd
	tmp         string      // its TMPDIR
	unreadLines chan string // the lines of its stdout and stderr; closed when the output ends
	output      []string    // the lines that the test has taken from the channel so far
}

func startScript(t *testing.T, env ...string) *scriptRun {
	t.Helper()
	product.DependOnSources(t, "scripts", "examples")
	needs.OrSkip(t, needs.File(filepath.Join(root, "bin", "headgate"), "make build"), needs.Programs(product.Proxy()))
	tmp, err := os.MkdirTemp("", "qs") //nolint:usetesting // t.TempDir is too long for the paths of unix sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(tmp) })
	// nginx's workers may run as another user, and must be able to enter the folder.
	if err := os.Chmod(tmp, 0o711); err != nil {
		t.Fatal(err)
	}

	r := &scriptRun{tmp: tmp, unreadLines: make(chan string)}
	r.cmd = exec.Command("scripts/quickstart.sh")
	r.cmd.Dir = root
	r.cmd.Env = append(product.Environment(), append(env, "TMPDIR="+tmp)...)
	r.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	pipeReader, pipeWriter, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.cmd.Stdout, r.cmd.Stderr = pipeWriter, pipeWriter
	if err := r.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = pipeWriter.Close()
	go func() {
		defer close(r.unreadLines)
		scanner := bufio.NewScanner(pipeReader)
		for scanner.Scan() {
			r.unreadLines <- scanner.Text()
		}
	}()
	t.Cleanup(func() {
		for _, pid := range r.processes(t) {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
		for range r.unreadLines { // drain the output, so that the reading goroutine can exit
		}
		_ = pipeReader.Close()
		if t.Failed() {
			t.Logf("the script's output:\n%s", strings.Join(r.output, "\n"))
		}
	})
	return r
}

func (r *scriptRun) awaitOutput(t *testing.T, text string) {
	t.Helper()
	deadline := time.After(timeout)
	for {
		select {
		case line, open := <-r.unreadLines:
			if !open {
				t.Fatalf("the script ended before it said %q", text)
			}
			r.output = append(r.output, line)
			if strings.Contains(line, text) {
				return
			}
		case <-deadline:
			t.Fatalf("the script did not say %q in %v", text, timeout)
		}
	}
}

func (r *scriptRun) awaitExit(t *testing.T) int {
	t.Helper()
	deadline := time.After(timeout)
	for {
		select {
		case line, open := <-r.unreadLines:
			if !open {
				_ = r.cmd.Wait()
				return r.cmd.ProcessState.ExitCode()
			}
			r.output = append(r.output, line)
		case <-deadline:
			t.Fatalf("the script did not end in %v", timeout)
		}
	}
}

func (r *scriptRun) expectCleanedUp(t *testing.T) {
	t.Helper()
	for _, pid := range r.processes(t) {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		t.Errorf("process %d is left: %q", pid, strings.ReplaceAll(string(line), "\x00", " "))
	}
	left, err := os.ReadDir(r.tmp)
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range left {
		t.Errorf("%s is left in the temporary folder", entry.Name())
	}
	// These are the proxy's HTTP and HTTPS ports, and the ports of the script's first and last example backends.
	for _, port := range []string{"8080", "8443", "18081", "18084"} {
		listener, err := net.Listen("tcp", "127.0.0.1:"+port)
		if err != nil {
			t.Errorf("port %s is still taken: %v", port, err)
			continue
		}
		_ = listener.Close()
	}
}

// processes returns the PIDs of the script's session, without zombies. The session's ID is the script's PID.
func (r *scriptRun) processes(t *testing.T) []int {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		t.Fatal(err)
	}
	var pids []int
	for _, path := range stats {
		text, err := os.ReadFile(path)
		if err != nil {
			continue // it has ended meanwhile
		}
		pid, fields := splitStat(string(text))
		const stateIndex, sessionIndex = 0, 3 // the fields 3 and 6 in proc(5); fields begins at field 3
		inSession := len(fields) > sessionIndex && fields[sessionIndex] == strconv.Itoa(r.cmd.Process.Pid)
		if inSession && fields[stateIndex] != "Z" {
			pids = append(pids, pid)
		}
	}
	return pids
}

// splitStat returns the PID of a /proc/PID/stat line, and its fields from the third on. It skips the second field, the command name in
// parentheses, because that can contain spaces and parentheses.
func splitStat(text string) (int, []string) {
	pid, err := strconv.Atoi(strings.SplitN(text, " ", 2)[0])
	if err != nil {
		return 0, nil
	}
	return pid, strings.Fields(text[strings.LastIndex(text, ")")+1:])
}

func (r *scriptRun) findProcess(t *testing.T, words string) int {
	t.Helper()
	for _, pid := range r.processes(t) {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if strings.Contains(strings.ReplaceAll(string(line), "\x00", " "), words) {
			return pid
		}
	}
	t.Fatalf("the script runs no %q", words)
	return 0
}

func getStatus(ctx context.Context, host, path string) int {
	return httpclient.Client{}.Get(ctx, "http://127.0.0.1:8080"+path, "Host: "+host).Status
}

func awaitStatus(t *testing.T, host, path string, want int) {
	t.Helper()
	var got int
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); {
		got = getStatus(t.Context(), host, path)
		if got == want {
			return
		}
		time.Sleep(20 * time.Millisecond) // poll, because nothing signals when the daemon has noticed an edit
	}
	t.Fatalf("%s%s answers %d, want %d", host, path, got, want)
}

func TestExampleRequestsSucceed(t *testing.T) {
	r := startScript(t, "QUICKSTART_ONCE=1") // The script exits after its example requests.
	if code := r.awaitExit(t); code != 0 {
		t.Errorf("exit status %d", code)
	}
	out := strings.Join(r.output, "\n")
	for _, want := range []string{
		"$ curl -i http://blog.localhost:8080/feed",
		"posts", "feed", "web-1", "web-2", "api", // the names of the example backends
		"308", "https://shop.localhost:8443", // the redirect to HTTPS
		"404",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the output does not show %q", want)
		}
	}
	r.expectCleanedUp(t)
}

func TestAnEditIsServedAndCtrlCLeavesNothing(t *testing.T) {
	manifests := t.TempDir()
	if err := os.CopyFS(manifests, os.DirFS(filepath.Join(root, "examples", "quickstart"))); err != nil {
		t.Fatal(err)
	}
	r := startScript(t, "QUICKSTART_MANIFESTS="+manifests, "HEADGATE_DASHBOARD_LISTEN=127.0.0.1:0")
	r.awaitOutput(t, "/login?code=")           // the login link of the dashboard
	r.awaitOutput(t, "Ctrl-C ends everything") // the script prints this once it is ready
	go func() {
		for range r.unreadLines { // discard further output, so that the script does not block
		}
	}()
	awaitStatus(t, "blog.localhost", "/feed", 200)

	blog := filepath.Join(manifests, "blog.yaml")
	text, err := os.ReadFile(blog)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(blog, []byte(strings.ReplaceAll(string(text), "/feed", "/news")), 0o644); err != nil {
		t.Fatal(err)
	}
	awaitStatus(t, "blog.localhost", "/news", 200)
	awaitStatus(t, "blog.localhost", "/feed", 404)

	if err := syscall.Kill(-r.cmd.Process.Pid, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if err := r.cmd.Wait(); err != nil {
		t.Errorf("after Ctrl-C: %v", err)
	}
	r.expectCleanedUp(t)
}

func TestADaemonThatDiesLeavesNothing(t *testing.T) {
	r := startScript(t)
	r.awaitOutput(t, "Ctrl-C ends everything")
	if err := syscall.Kill(r.findProcess(t, "bin/headgate run"), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if code := r.awaitExit(t); code != 1 {
		t.Errorf("exit status %d, want 1", code)
	}
	r.expectCleanedUp(t)
}
