package product

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/test/kit/testlog"
)

// Run starts a daemon or an nginx whose files are below dir, and returns its output. When the test ends, the process gets SIGTERM.
// The test fails if the process does not exit cleanly, or if the logs show a crash or another serious error.
func Run(tb testing.TB, cmd *exec.Cmd, dir string) *testlog.Buffer {
	tb.Helper()
	return RunWith(tb, (*exec.Cmd).Start, cmd, dir)
}

// RunWith is Run with another way to start the process, such as inside a network namespace.
func RunWith(tb testing.TB, start func(*exec.Cmd) error, cmd *exec.Cmd, dir string) *testlog.Buffer {
	tb.Helper()
	log, _ := RunUntilStopped(tb, start, cmd, dir)
	return log
}

// RunUntilStopped is like RunWith, but also returns a function that stops the process early.
func RunUntilStopped(tb testing.TB, start func(*exec.Cmd) error, cmd *exec.Cmd, dir string) (log *testlog.Buffer, stop func()) {
	tb.Helper()
	log = &testlog.Buffer{}
	cmd.Stdout, cmd.Stderr = log, log
	if err := start(cmd); err != nil {
		tb.Fatal(err)
	}
	stop = sync.OnceFunc(func() { terminate(tb, cmd) })
	tb.Cleanup(func() {
		stop()
		checkProxyErrorLog(tb, dir)
		checkLogForCrashes(tb, log.String())
	})
	return log, stop
}

func terminate(tb testing.TB, cmd *exec.Cmd) {
	tb.Helper()
	_ = Terminate(cmd.Process.Pid)
	killTimer := time.AfterFunc(WaitTimeout, func() { _ = cmd.Process.Kill() })
	defer killTimer.Stop()
	if err := cmd.Wait(); err != nil {
		tb.Errorf("%s did not stop cleanly within %s: %v", filepath.Base(cmd.Path), WaitTimeout, err)
	}
}

func checkProxyErrorLog(tb testing.TB, dir string) {
	tb.Helper()
	if lines := SeriousErrors(dir); lines != "" {
		tb.Errorf("the proxy's error log has serious errors:\n%s", tail(lines))
	}
}

func checkLogForCrashes(tb testing.TB, text string) {
	tb.Helper()
	for _, word := range []string{"panic:", "goroutine 1 [", "fatal error:", "DATA RACE"} {
		if strings.Contains(text, word) {
			tb.Errorf("the log holds %q", word)
		}
	}
	if tb.Failed() {
		tb.Logf("the log, its end:\n%s", tail(text))
	}
}

// Children returns the PIDs of the child processes of pid.
func Children(tb testing.TB, pid int) []int {
	tb.Helper()
	children, err := netns.Children(pid)
	Must(tb, err)
	return children
}

// ProcessesUsingDir returns, by PID, the command lines of the processes that run in dir or have dir in their arguments.
func ProcessesUsingDir(dir string) map[int]string {
	found := map[int]string{}
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, proc := range all {
		line, err := os.ReadFile(filepath.Join(proc, "cmdline"))
		if err != nil || len(line) == 0 {
			continue // the process has exited or is a zombie
		}
		cwd, _ := os.Readlink(filepath.Join(proc, "cwd")) // fails for the processes of other users
		runsInDir := cwd == dir || strings.HasPrefix(cwd, dir+"/")
		if !bytes.Contains(line, []byte(dir)) && !runsInDir {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(proc)); err == nil && pid != os.Getpid() {
			found[pid] = strings.ReplaceAll(string(line), "\x00", " ")
		}
	}
	return found
}
