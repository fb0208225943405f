package episodes

import (
	"bufio"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"headgate/test/kit/product"
)

// A terminal or a time limit signals the whole process group. That ends `go test` too, so nothing reads the output any more.
func TestInterruptedRunLeavesNothing(t *testing.T) {
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
		t.Run(s.String(), func(t *testing.T) {
			if signal.Ignored(s) {
				t.Skip("the run would inherit that this signal is ignored, as under nohup")
			}
			dir, err := os.MkdirTemp("", "run-") //nolint:usetesting // the paths of t.TempDir are too long for sockets
			product.Must(t, err)
			t.Cleanup(func() { _ = os.RemoveAll(dir) })
			product.Must(t, os.Chmod(dir, 0o755)) // for the workers of nginx
			interruptRun(t, dir, s)
			for pid, command := range processesNaming(dir) {
				t.Errorf("process %d is left: %s", pid, command)
				_ = syscall.Kill(-pid, syscall.SIGKILL) // Each leads its own group, which includes nginx's workers.
			}
			if labs, _ := filepath.Glob(filepath.Join(dir, "lab-*")); len(labs) > 0 {
				t.Errorf("these folders are left: %s", labs)
			}
		})
	}
}

// interruptRun starts one group with its temporary files in dir, and returns when the signal has ended the run.
func interruptRun(t *testing.T, dir string, s syscall.Signal) {
	self, err := os.Executable()
	product.Must(t, err)
	run := exec.CommandContext(t.Context(), self, "-test.v", "-test.run=^TestEpisodes$", "-labs=1", "-episodes=100")
	// Without the mark of this process's network namespace, the run isolates itself as it does under `go test`.
	run.Env = append(os.Environ(), "TMPDIR="+dir, "HEADGATE_TEST_NETNS=")
	run.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	output, err := run.StdoutPipe()
	product.Must(t, err)
	run.Stderr = run.Stdout
	product.Must(t, run.Start())
	var printed string
	for lines := bufio.NewScanner(output); !strings.Contains(printed, "setup has passed"); printed += lines.Text() + "\n" {
		if !lines.Scan() {
			t.Fatalf("the run has ended by itself (%v):\n%s", run.Wait(), printed)
		}
	}
	product.Must(t, output.Close())
	product.Must(t, syscall.Kill(-run.Process.Pid, s))
	if run.Wait() == nil {
		t.Error("the interrupted run has reported success")
	}
}

// processesNaming returns the command lines that contain text, by process ID.
func processesNaming(text string) map[int]string {
	found := map[int]string{}
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // The pattern is valid.
	for _, file := range files {
		if command, _ := os.ReadFile(file); strings.Contains(string(command), text) { // The process may have ended by now.
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			found[pid] = strings.ReplaceAll(string(command), "\x00", " ")
		}
	}
	return found
}
