package nginxproc

import (
	"bytes"
	"log/slog"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// diesAt is a log that ends the goroutine which writes a certain message.
type diesAt string

func (d diesAt) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(d)) {
		runtime.Goexit()
	}
	return len(line), nil
}

// A daemon dies after it has started a new master, and before it has ended the workers of the dead one. The next daemon ends them.
func TestOrphansBesideAnAdoptedMaster(t *testing.T) {
	b := newBench(t)
	first := New(b.config())
	stop := b.run(first)
	b.apply(first, b.conf("one", "", ""))
	pid := first.Condition().MasterPID
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	if err := unix.Kill(pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	b.eventually("the end of the master", func() bool { _, ok := inspect(pid); return !ok })

	dying := b.config()
	dying.Log = slog.New(slog.NewTextHandler(diesAt("ending workers"), nil))
	var second sync.WaitGroup
	second.Go(func() {
		_, err := New(dying).Resume(t.Context())
		t.Errorf("the second daemon did not die: %v", err)
	})
	second.Wait()

	third := New(b.config())
	b.run(third)
	if running, err := third.Resume(t.Context()); !running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
	if lost, err := third.lost(); len(lost) > 0 || err != nil {
		t.Errorf("workers without a master: %v, %v", lost, err)
	}
	b.eventually("service", b.serves("one"))
}
