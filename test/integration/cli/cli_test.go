// Package cli tests the headgate binary from the command line. Each file in testdata is a testscript script that runs the binary, with a
// real nginx on loopback if needed.
package cli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

var update = flag.Bool("update", false, "rewrite the expected output within the scripts")

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.RacedHeadgate)) }

func TestScripts(t *testing.T) {
	product.DependOnSources(t)
	bin := t.TempDir()
	product.Install(t, bin)
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata",
		WorkdirRoot:         product.PublicDir(t),
		UpdateScripts:       *update,
		RequireExplicitExec: true,
		Setup: func(env *testscript.Env) error {
			env.Setenv("PATH", bin+string(os.PathListSeparator)+env.Getenv("PATH"))
			env.Setenv("GORACE", os.Getenv("GORACE"))
			env.Setenv("NGINX_BINARY", product.Proxy())
			env.Vars = append(env.Vars, product.ProxyVariables()...)
			env.Defer(func() { stopLeftoverProcesses(t, env.WorkDir) })
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"port":    portCommand(t),
			"fetch":   fetchCommand,
			"until":   untilCommand,
			"save":    saveCommand,
			"same":    sameCommand,
			"code":    exitCodeCommand,
			"signal":  signalCommand,
			"replace": replaceCommand,
		},
		Condition: func(cond string) (bool, error) {
			if cond == "nginx" {
				_, err := os.Stat(product.Proxy())
				if err != nil && needs.InCI() {
					return false, errors.New("nginx is missing, and CI skips nothing")
				}
				return err == nil, nil
			}
			return false, fmt.Errorf("unknown condition %s", cond)
		},
	})
}

// portCommand returns the script command "port NAME...", which sets each variable to a free port of 127.0.0.1.
func portCommand(t *testing.T) func(*testscript.TestScript, bool, []string) {
	return func(ts *testscript.TestScript, negated bool, args []string) {
		if negated || len(args) == 0 {
			ts.Fatalf("usage: port NAME...")
		}
		for _, name := range args {
			_, number, err := net.SplitHostPort(product.FreeAddress(t))
			ts.Check(err)
			ts.Setenv(name, number)
		}
	}
}

// fetchCommand implements "fetch [-until] STATUS URL [PATTERN]". It sends the request to 127.0.0.1, whatever the URL's host is. The
// response must have the status, and its headers or body must match the pattern. With -until, it retries until they do.
func fetchCommand(ts *testscript.TestScript, negated bool, args []string) {
	retry := len(args) > 0 && args[0] == "-until"
	if retry {
		args = args[1:]
	}
	if negated || len(args) < 2 || len(args) > 3 {
		ts.Fatalf("usage: fetch [-until] STATUS URL [PATTERN]")
	}
	wantStatus, url := args[0], args[1]
	pattern := regexp.MustCompile("")
	if len(args) == 3 {
		pattern = regexp.MustCompile(args[2])
	}
	var got string
	responseMatches := func() bool {
		var status int
		status, got = dumpResponse(url)
		return strconv.Itoa(status) == wantStatus && pattern.MatchString(got)
	}
	matched := responseMatches()
	if !matched && retry {
		matched = poll(responseMatches)
	}
	if !matched {
		ts.Fatalf("%s: want status %s and %q, got:\n%s", url, wantStatus, pattern, got)
	}
	ts.Logf("%s: %s", url, wantStatus)
}

func dumpResponse(url string) (int, string) {
	client := httpclient.Client{HTTP: "127.0.0.1", HTTPS: "127.0.0.1", Gzip: true, Timeout: 5 * time.Second}
	got := client.Get(context.Background(), url)
	if got.Err != nil {
		return 0, got.Err.Error()
	}
	var head strings.Builder
	fmt.Fprintln(&head, got.Status, http.StatusText(got.Status))
	if got.TLS != nil {
		fmt.Fprintln(&head, "Certificate:", got.TLS.PeerCertificates[0].Subject)
	}
	_ = got.Header.Write(&head)
	return got.Status, head.String() + got.Body
}

// poll calls ok until it returns true, and reports whether that happened before the timeout. It does not fail the test, because script
// commands must report failures through ts.Fatalf.
func poll(ok func() bool) bool {
	return product.Poll(product.WaitTimeout, func() error {
		if !ok() {
			return errors.New("not yet")
		}
		return nil
	}) == nil
}

// untilCommand implements "until PATTERN COMMAND...". It repeats the command until its stdout or stderr matches, and ignores the exit
// code.
func untilCommand(ts *testscript.TestScript, negated bool, args []string) {
	if negated || len(args) < 2 {
		ts.Fatalf("usage: until PATTERN COMMAND...")
	}
	pattern := regexp.MustCompile("(?m)" + args[0])
	var out []byte
	matched := poll(func() bool {
		out, _ = newScriptProcess(ts, args[1:]).CombinedOutput()
		return pattern.Match(out)
	})
	if !matched {
		ts.Fatalf("%q never said %q; last:\n%s", args[1:], args[0], out)
	}
}

func newScriptProcess(ts *testscript.TestScript, args []string) *exec.Cmd {
	path := args[0]
	for dir := range strings.SplitSeq(ts.Getenv("PATH"), string(os.PathListSeparator)) {
		if _, err := os.Stat(filepath.Join(dir, args[0])); err == nil {
			path = filepath.Join(dir, args[0])
			break
		}
	}
	cmd := exec.CommandContext(context.Background(), path, args[1:]...)
	cmd.Dir = ts.MkAbs(".")
	return cmd
}

// saveCommand implements "save NAME PATTERN COMMAND...". It matches the command's output, and stores the first capture group in the
// variable.
func saveCommand(ts *testscript.TestScript, negated bool, args []string) {
	if negated || len(args) < 3 {
		ts.Fatalf("usage: save NAME PATTERN COMMAND...")
	}
	variable, pattern, command := args[0], args[1], args[2:]
	out, _ := newScriptProcess(ts, command).CombinedOutput()
	found := regexp.MustCompile("(?m)" + pattern).FindSubmatch(out)
	if len(found) < 2 {
		ts.Fatalf("%q does not say %q:\n%s", command, pattern, out)
	}
	ts.Setenv(variable, string(found[1]))
}

// sameCommand implements "same A B", which requires two values to be equal. "! same A B" requires them to differ.
func sameCommand(ts *testscript.TestScript, negated bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: same A B")
	}
	if negated && args[0] == args[1] {
		ts.Fatalf("both values are %q, want them to differ", args[0])
	}
	if !negated && args[0] != args[1] {
		ts.Fatalf("%q and %q differ, want them to be equal", args[0], args[1])
	}
}

// exitCodeCommand implements "code N COMMAND...", which runs the command and expects exit code N.
func exitCodeCommand(ts *testscript.TestScript, negated bool, args []string) {
	if negated || len(args) < 2 {
		ts.Fatalf("usage: code N COMMAND...")
	}
	cmd := newScriptProcess(ts, args[1:])
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		ts.Fatalf("run %q: %v", args[1:], err)
	}
	if got := strconv.Itoa(cmd.ProcessState.ExitCode()); got != args[0] {
		ts.Fatalf("%q: exit code %s, want %s; it says:\n%s", args[1:], got, args[0], out)
	}
}

// replaceCommand implements "replace FILE OLD NEW". Like an editor, it writes a new file and renames it over the old one.
func replaceCommand(ts *testscript.TestScript, negated bool, args []string) {
	if negated || len(args) != 3 {
		ts.Fatalf("usage: replace FILE OLD NEW")
	}
	file, oldText, newText := args[0], args[1], args[2]
	path := ts.MkAbs(file)
	text := ts.ReadFile(file)
	if !strings.Contains(text, oldText) {
		ts.Fatalf("%s does not hold %q", file, oldText)
	}
	ts.Check(os.WriteFile(path+".tmp", []byte(strings.ReplaceAll(text, oldText, newText)), 0o600))
	ts.Check(os.Rename(path+".tmp", path))
}

// signalCommand implements "signal NAME PID", which sends a signal to a process that the script has started.
func signalCommand(ts *testscript.TestScript, negated bool, args []string) {
	numbers := map[string]syscall.Signal{"KILL": syscall.SIGKILL, "TERM": syscall.SIGTERM, "INT": syscall.SIGINT, "HUP": syscall.SIGHUP}
	if negated || len(args) != 2 || numbers[args[0]] == 0 {
		ts.Fatalf("usage: signal KILL|TERM|INT|HUP PID")
	}
	pid, err := strconv.Atoi(args[1])
	ts.Check(err)
	if pid <= 1 {
		ts.Fatalf("PID %d", pid)
	}
	ts.Check(syscall.Kill(pid, numbers[args[0]]))
}

// stopLeftoverProcesses terminates the processes that a failed script left behind. It stops headgate daemons first, because they would
// restart nginx.
func stopLeftoverProcesses(t *testing.T, dir string) {
	isDaemon := func(commandLine string) bool { return strings.Contains(commandLine, "headgate run") }
	isOther := func(commandLine string) bool { return !isDaemon(commandLine) }
	terminate := func(selected func(commandLine string) bool) bool {
		return poll(func() bool {
			left := 0
			for pid, line := range product.ProcessesUsingDir(dir) {
				if selected(line) {
					_ = syscall.Kill(pid, syscall.SIGTERM)
					left++
				}
			}
			return left == 0
		})
	}
	stopped := terminate(isDaemon)
	if stopped {
		stopped = terminate(isOther)
	}
	if !stopped {
		t.Errorf("processes do not end: %v", product.ProcessesUsingDir(dir))
	}
}
