package stage_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/bench/stage"
)

// behaviorVariable turns the test binary into sampleBenchmark.
const behaviorVariable = "STAGE_TEST_BEHAVIOR"

// sampleBenchmark starts a daemon with a child, in a session and a network namespace of their own, and never stops them.
// The daemon prints the IDs of both. The behavior says what the benchmark does once it is interrupted.
func sampleBenchmark(behavior string) stage.Program {
	run := func(ctx context.Context, _ *stage.Stage, out io.Writer) error {
		daemon := exec.Command("setsid", "--fork", "unshare", "--net", "sh", "-c", `trap "" TERM; sleep 90 & echo $$ $!; wait`)
		daemon.Stdout = out
		if err := daemon.Run(); err != nil {
			return err
		}
		<-ctx.Done()
		switch behavior {
		case "hangs":
			time.Sleep(time.Hour) // The supervisor must end a benchmark that ignores the signal.
		case "panics":
			panic("interrupted")
		}
		return ctx.Err()
	}
	return stage.Program{Name: "bench-sample", CorePolicy: stage.ShareAllCores, Run: run}
}

func TestAnInterruptedBenchmarkEndsAndLeavesNothingRunning(t *testing.T) {
	needRoot(t)
	for _, behavior := range []string{"returns", "hangs", "panics"} {
		t.Run(behavior, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			benchmark := exec.CommandContext(ctx, os.Args[0])
			benchmark.Env = append(os.Environ(), behaviorVariable+"="+behavior, "TMPDIR="+t.TempDir())
			output, err := benchmark.StdoutPipe()
			if err = errors.Join(err, benchmark.Start()); err != nil {
				t.Fatal(err)
			}
			var daemon, worker int
			if _, err := fmt.Fscanln(bufio.NewReader(output), &daemon, &worker); err != nil {
				t.Fatalf("the benchmark has not started its daemon: %v", err)
			}
			if err := benchmark.Process.Signal(syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
			if err := benchmark.Wait(); err == nil || ctx.Err() != nil {
				t.Errorf("the benchmark ended with %v, want it to fail by itself", err)
			}
			for _, pid := range []int{daemon, worker} {
				if running(pid) {
					t.Errorf("process %d is still running", pid)
					_ = syscall.Kill(pid, syscall.SIGKILL)
				}
			}
		})
	}
}

// Only a stage.Program is supervised. bench/report is exempt, because it runs the others and passes the signal on.
func TestEveryBenchmarkIsAProgram(t *testing.T) {
	mains, err := filepath.Glob("../*/main.go")
	if err != nil || len(mains) == 0 {
		t.Fatalf("found no benchmark: %v", err)
	}
	for _, path := range mains {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if path != "../report/main.go" && !strings.Contains(string(source), "stage.Program{") {
			t.Errorf("%s does not use stage.Program, so nothing stops its processes after a signal", path)
		}
	}
}
