package vipd

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestGovernor: a real-time process that computes without a rest is demoted, and all its threads are real-time again when it is done.
func TestGovernor(t *testing.T) {
	if os.Getenv("HEADGATE_TEST_GOVERNED") == "" {
		// In a process of its own, because the scheduler is that of all threads.
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestGovernor$", "-test.v", "-test.timeout=2m")
		cmd.Env = append(os.Environ(), "HEADGATE_TEST_GOVERNED=1", "GOMAXPROCS=2")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		if strings.Contains(string(out), "--- SKIP") {
			t.Skipf("%s", out)
		}
		return
	}
	if err := Realtime(); err != nil {
		t.Skipf("needs the real-time scheduler: %v", err)
	}
	ended := make(chan error)
	go func() { ended <- govern(t.Context()) }()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	demoted := func() bool { return len(threadsUnder(&unix.SchedAttr{Policy: unix.SCHED_BATCH})) > 0 }
	for range 3 {
		for !demoted() {
			if _, used := processClock(); used > 5*time.Second {
				t.Fatalf("still real-time after %s of CPU time", used)
			}
		}
		for demoted() {
			time.Sleep(demotion) // idle, so that it is not demoted again
		}
	}
}
