package episodes

import (
	"bufio"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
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
			dir := product.PublicDir(t)
			interruptRun(t, dir, s)
			for pid, command := range product.ProcessesUsingDir(dir) {
				t.Errorf("process %d is left: %s", pid, command)
				_ = syscall.Kill(-pid, syscall.SIGKILL) // nginx's workers end with the group of their master.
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
