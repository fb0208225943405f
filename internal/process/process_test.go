package process

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestAMissingProcessHasZeroValues(t *testing.T) {
	missingProc := FS(filepath.Join(t.TempDir(), "unmounted")) // as if /proc were not mounted
	for _, p := range []Process{ByPID(0), missingProc.Self()} {
		if p.State() != 0 || p.Name() != "" {
			t.Errorf("%+v has a state or a name although it does not exist", p)
		}
		if p.Cgroups() != nil || p.Children() != nil || p.HasAnySocket(1) {
			t.Errorf("%+v has cgroups, children or sockets although it does not exist", p)
		}
		if _, err := p.Threads(); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("listing the threads of %+v returned %v, want a not-exist error", p, err)
		}
	}
}

func TestReadsTheOwnProcess(t *testing.T) {
	self := Host.Self()
	if all, err := Host.All(); !slices.Contains(all, self) {
		t.Errorf("process %d is not listed (error: %v)", self.PID, err)
	}
	if stat, err := self.Stat(); err != nil || stat.PPID != os.Getppid() {
		t.Errorf("got the parent %d, want %d (error: %v)", stat.PPID, os.Getppid(), err)
	}
	if line, err := self.CommandLine(); line != strings.Join(os.Args, " ") {
		t.Errorf("got the command line %q, want %q (error: %v)", line, os.Args, err)
	}
	if threads, err := self.Threads(); !slices.Contains(threads, self.PID) {
		t.Errorf("the threads %v lack the main thread (error: %v)", threads, err)
	}
}

// A listener must be found by its path even after its file was deleted.
func TestUnixListeners(t *testing.T) {
	path := filepath.Join(t.TempDir(), "socket")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if inodes, err := UnixListeners(path); !Host.Self().HasAnySocket(inodes...) {
		t.Errorf("the inodes %v lack the listener of this process (error: %v)", inodes, err)
	}
}
