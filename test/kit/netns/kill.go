package netns

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"
)

// ChildRuns is the line that the child process of KillAfter must print when it begins its work.
const ChildRuns = "runs"

// KillAfter simulates a crash. It starts the test binary again inside the namespace, with the environment variable set to value. In that
// child, TestMain must detect the variable, print ChildRuns, and run the code under test. After the delay, KillAfter kills the child with
// SIGKILL.
//
// The child must print something more if it ends before it is killed. KillAfter fails the test if it finds such output.
func (n *Namespace) KillAfter(t testing.TB, variable, value string, delay time.Duration) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
	cmd.Env = append(os.Environ(), variable+"="+value)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = n.Start(cmd)
	}
	if err != nil {
		t.Fatal(err)
	}
	output := bufio.NewReader(out)
	if line, err := output.ReadString('\n'); line != ChildRuns+"\n" {
		t.Fatalf("the child printed %q, %v", line, err)
	}
	// This sleep is deliberate, because it chooses the moment of the crash.
	time.Sleep(delay)
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	rest, _ := io.ReadAll(output)
	_ = cmd.Wait()
	if len(rest) > 0 {
		t.Fatalf("the child ended by itself: %s", rest)
	}
}
