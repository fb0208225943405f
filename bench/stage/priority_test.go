package stage_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/bench/stage"
)

// The requested priority must apply to all threads of a child process, and to its session (autogroup). The session matters because Linux
// divides CPU time among sessions first.
func TestPriorityAppliesToAllThreadsAndTheSession(t *testing.T) {
	needRoot(t)
	s, err := stage.New()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, priority := range []stage.Priority{stage.HighPriority, stage.NormalPriority, stage.IdlePriority} {
		// Use the test binary itself as a multithreaded child. With childVariable set, its TestMain prints "READY" and then waits.
		command := []string{"env", childVariable + "=1", self}
		var noDetachedPIDs func() []int
		p, err := s.StartWithPriority(t.Context(), priority, fmt.Sprint("child", priority), noDetachedPIDs, command...)
		if err != nil {
			t.Fatal(err)
		}
		// On a busy machine, a child with IdlePriority gets about 1% of a core, so even its start can take many seconds.
		if err := p.Await(t.Context(), 5*time.Minute, func(context.Context) error {
			if _, ok := p.FindLogLine("READY"); !ok {
				return errors.New("not ready")
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", p.PID()))
		if err != nil || len(threads) < 2 {
			t.Fatalf("%d threads, %v", len(threads), err)
		}
		for _, thread := range threads {
			checkThread(t, thread.Name(), priority)
		}
		// The file reads like "/autogroup-42 nice 19". It is missing on a kernel without autogroup scheduling.
		session, err := os.ReadFile(fmt.Sprintf("/proc/%d/autogroup", p.PID()))
		if err == nil && !strings.HasSuffix(strings.TrimSpace(string(session)), fmt.Sprint(" nice ", int(priority))) {
			t.Errorf("priority %d: the session is %q", priority, session)
		}
	}
}

func checkThread(t *testing.T, threadID string, priority stage.Priority) {
	t.Helper()
	const shortSliceNs = 100_000
	id, err := strconv.Atoi(threadID)
	if err != nil {
		t.Fatal(err)
	}
	attr, err := unix.SchedGetAttr(id, 0)
	if err != nil {
		t.Fatal(err)
	}
	if attr.Nice != int32(priority) {
		t.Errorf("thread %d has the nice value %d, want %d", id, attr.Nice, priority)
	}
	if attr.Runtime == 0 {
		return // Before Linux 6.12, the time slice (Runtime) is always reported as 0.
	}
	hasShortSlice := attr.Runtime == shortSliceNs
	wantShortSlice := priority == stage.HighPriority
	if hasShortSlice != wantShortSlice {
		t.Errorf("thread %d has a time slice of %d ns; want the short one: %t", id, attr.Runtime, wantShortSlice)
	}
}

func TestSetPriorityIgnoresAMissingProcess(t *testing.T) {
	const unusedPID = 1<<22 + 1 // above the highest process ID
	if err := stage.SetPriority(unusedPID, stage.NormalPriority); err != nil {
		t.Errorf("error %v, want none", err)
	}
}

// The calls go on until each child has been reaped, so that over many children they meet every stage of an exit.
func TestSetPriorityIgnoresAnExitingProcess(t *testing.T) {
	needRoot(t)
	for range 1000 {
		child := exec.CommandContext(t.Context(), "true")
		child.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if err := child.Start(); err != nil {
			t.Fatal(err)
		}
		reaped := make(chan error, 1)
		go func() { reaped <- child.Wait() }()
		for len(reaped) == 0 {
			if err := stage.SetPriority(child.Process.Pid, stage.HighPriority); err != nil {
				t.Fatalf("error %v, want none", err)
			}
		}
	}
}

const childVariable = "BENCH_TEST_WAITS"

func TestMain(m *testing.M) {
	if behavior := os.Getenv(behaviorVariable); behavior != "" {
		os.Exit(sampleBenchmark(behavior).Main())
	}
	if os.Getenv(childVariable) == "" {
		os.Exit(m.Run())
	}
	_, _ = os.Stdout.WriteString("READY now\n")
	_, _ = os.Stdin.Read(make([]byte, 1)) // Block until the parent closes standard input or stops this process.
}

func needRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("a niceness below that of the shell needs root")
	}
}
