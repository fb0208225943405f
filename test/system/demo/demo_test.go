// Package demo_test runs the program behind `make demo` as a user would.
package demo_test

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"headgate/api"
	"headgate/internal/process"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/labhost"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root())
	product.Main(m, new(string))
}

func TestDemoFailsOverAndLeavesNoProcess(t *testing.T) {
	program := filepath.Join(t.TempDir(), "demo")
	product.Must(t, product.GoBuild(program, "headgate/test/programs/demo"))
	demo, output := exec.CommandContext(t.Context(), program, "-headgate", product.Binary()), &testlog.Buffer{}
	demo.Stdout, demo.Stderr = output, output
	input, err := demo.StdinPipe()
	product.Must(t, err)
	product.Must(t, demo.Start())

	// expect waits for a pattern in the output after the previous match, and returns the matched text.
	offset := 0
	expect := func(pattern string) (text string) {
		t.Helper()
		product.Eventually(t, func() error {
			unread := output.String()[offset:]
			match := regexp.MustCompile(pattern).FindStringIndex(unread)
			if match == nil {
				return fmt.Errorf("no new match for %q in:\n%s", pattern, output)
			}
			start, end := match[0], match[1]
			text = unread[start:end]
			offset += end
			return nil
		})
		return text
	}

	// At its start, the demo prints a login link for the dashboard, and shows one failover by itself. Then the test types commands.
	link := expect(`http://127\.0\.0\.1:\d+/login\S+`)
	expect(`Pulling the network cable .*\n.*Failed requests: [1-9]\d* of \d+\. Longest gap: [1-9]\d* ms`)
	for _, step := range []struct{ command, want string }{
		{"drain edge2", `The VIP .* edge1\.`},
		{"repair", `edge2 is ready again: undrained`},
		{"cable edge1", `The VIP .* edge2\.`},
		{"kill edge2", `No host responds`},
		{"repair edge2", `nginx started\.\n.*edge2\. Failed requests: [1-9]`},
	} {
		_, err := fmt.Fprintln(input, step.command)
		product.Must(t, err)
		expect(step.want)
	}

	// The link leads to the dashboard of edge1. It must work although the cable of edge1 is still pulled.
	var browser httpclient.Client
	origin, code, _ := strings.Cut(link, "/login?code=")
	redeem := httpclient.Request{Method: http.MethodPost, URL: origin + api.Prefix + "/session", Body: `{"code": "` + code + `"}`}
	if got := browser.Do(t.Context(), redeem).Must(t); got.Status != http.StatusOK {
		t.Errorf("the dashboard link has not signed the browser in: %d %s", got.Status, got.Body)
	}

	processes := listDescendants(demo.Process.Pid)
	if len(processes) < 8 {
		t.Errorf("found %d processes, want at least a daemon, a VIP process and two of nginx for each host", len(processes))
	}
	product.Must(t, demo.Process.Kill())
	for _, pid := range processes {
		product.Until(t, fmt.Sprintf("process %d ends with the demo", pid), func() bool { return labhost.Ended(pid) })
	}
	_ = demo.Wait() // reports the SIGKILL
}

func listDescendants(pid int) (descendants []int) {
	threads, _ := process.ByPID(pid).Threads() // a process that has just ended has none
	for _, thread := range threads {
		for _, child := range labhost.Children(thread) {
			descendants = append(descendants, child)
			descendants = append(descendants, listDescendants(child)...)
		}
	}
	return descendants
}
