// Package process reads processes, sockets and sysctls from /proc. It uses prometheus/procfs, except where a comment says why not.
//
// A process can exit at any time, and a systemd unit with ProtectProc=invisible cannot see the processes of other users. Both are
// normal, so methods that return no error return the zero value if they cannot read the process.
package process

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// FS is the directory at which the proc file system is mounted. Tests use a directory with prepared files.
type FS string

// Host is the proc file system of this host.
const Host FS = procfs.DefaultMountPoint

// Process refers to a process by its PID. Each method reads the current state, and the process need not exist.
type Process struct {
	PID int
	fs  FS
}

// ByPID returns a process of this host.
func ByPID(pid int) Process { return Host.ByPID(pid) }

func (fs FS) ByPID(pid int) Process { return Process{PID: pid, fs: fs} }

// Self returns the calling process. If the file system is not mounted, the result has the PID 0 and cannot be read.
func (fs FS) Self() Process {
	mount, err := procfs.NewFS(string(fs))
	if err != nil {
		return fs.ByPID(0)
	}
	self, _ := mount.Self()
	return fs.ByPID(self.PID)
}

func (fs FS) All() ([]Process, error) {
	mount, err := procfs.NewFS(string(fs))
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	procs, err := mount.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	var all []Process
	for _, pid := range sortedIDs(procs) {
		all = append(all, fs.ByPID(pid))
	}
	return all, nil
}

func sortedIDs(procs procfs.Procs) []int {
	ids := make([]int, len(procs))
	for i, proc := range procs {
		ids[i] = proc.PID
	}
	slices.Sort(ids)
	return ids
}

func read[T any](p Process, method func(procfs.Proc) (T, error)) (T, error) {
	var zero T
	mount, err := procfs.NewFS(string(p.fs))
	if err != nil {
		return zero, err
	}
	proc, err := mount.Proc(p.PID)
	if err != nil {
		return zero, err
	}
	return method(proc)
}

func (p Process) Stat() (procfs.ProcStat, error) { return read(p, procfs.Proc.Stat) }

func (p Process) Status() (procfs.ProcStatus, error) { return read(p, procfs.Proc.NewStatus) }

func (p Process) Memory() (procfs.ProcSMapsRollup, error) {
	return read(p, procfs.Proc.ProcSMapsRollup)
}

func (p Process) OpenFiles() (int, error) { return read(p, procfs.Proc.FileDescriptorsLen) }

// State returns the state letter that ps(1) shows, such as 'R' for running or 'Z' for a zombie.
func (p Process) State() byte {
	stat, err := p.Stat()
	if err != nil {
		return 0
	}
	return stat.State[0]
}

// IsBusyState reports whether a result of State means that the process is running, or is waiting for a CPU or a disk. Callers use it to
// tell a slow process from a hung one.
func IsBusyState(state byte) bool { return state == 'R' || state == 'D' }

func (p Process) Name() string {
	name, _ := read(p, procfs.Proc.Comm)
	return name
}

func (p Process) Cgroups() []string {
	groups, _ := read(p, procfs.Proc.Cgroups)
	var paths []string
	for _, group := range groups {
		paths = append(paths, group.Path)
	}
	return paths
}

func (p Process) Threads() ([]int, error) {
	mount, err := procfs.NewFS(string(p.fs))
	if err != nil {
		return nil, err
	}
	threads, err := mount.AllThreads(p.PID)
	return sortedIDs(threads), err
}

// CommandLine returns the arguments joined by spaces, or the title that the process has set, such as "nginx: worker process".
// Even an idle daemon reads the title of each nginx worker regularly, so this method avoids the additional system calls of procfs.
func (p Process) CommandLine() (string, error) {
	text, err := p.readFile("cmdline")
	return strings.TrimRight(strings.ReplaceAll(text, "\x00", " "), " "), err
}

// procfs does not read this file.
func (p Process) Children() []int {
	text, _ := p.readFile("task/" + strconv.Itoa(p.PID) + "/children")
	var pids []int
	for field := range strings.FieldsSeq(text) {
		if pid, err := strconv.Atoi(field); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// readFile reads a file of the process with less than half the system calls of os.ReadFile.
func (p Process) readFile(name string) (string, error) {
	fd, err := unix.Open(filepath.Join(string(p.fs), strconv.Itoa(p.PID), name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer func() { _ = unix.Close(fd) }()
	var text strings.Builder
	var buffer [1024]byte
	for {
		n, err := unix.Read(fd, buffer[:])
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return "", err
		case n == 0:
			return text.String(), nil
		default:
			text.Write(buffer[:n])
		}
	}
}
