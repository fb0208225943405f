// Package stage provides the environment for the programs in bench/: a private network namespace, dedicated cores, a temporary folder,
// and child processes that always end with the benchmark.
package stage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// A benchmark starts a copy of itself in a new network namespace (see Isolate). This environment variable marks that copy. Its value is the
// number of the core on which the measured processes run. It has no HEADGATE_ prefix, because headgate rejects unknown variables with that
// prefix.
const isolatedVariable = "BENCH_ISOLATED_CORE"

// CorePolicy says how a benchmark uses the CPU cores.
type CorePolicy string

const (
	// ReserveLastCore reserves the last core for the processes that Pin moves there. It has no effect on a single-core machine.
	ReserveLastCore CorePolicy = "last core apart"
	// ShareAllCores lets all processes run on all cores.
	ShareAllCores CorePolicy = "all shared"
)

// Isolated reports whether this process was started by Isolate.
func Isolated() bool { return os.Getenv(isolatedVariable) != "" }

// Isolate runs this program again with the same arguments in a new network namespace, and returns its exit code. In that namespace, all
// addresses of 10.244.0.0/16 are local. Benchmarks use these addresses for pods, because the API server rejects loopback addresses as
// endpoints.
//
// The child runs in its own session with HighPriority, and no process that it has started outlives Isolate. It needs root and iproute2.
func Isolate(ctx context.Context, policy CorePolicy) (int, error) {
	if os.Geteuid() != 0 {
		return 0, errors.New("a network namespace of its own and pinned workers need root: run this as root")
	}
	self, err := os.Executable()
	if err != nil {
		return 0, fmt.Errorf("find the program itself: %w", err)
	}
	// Stay on one thread. The child inherits its CPU affinity and niceness from the thread that starts it, and Pdeathsig fires when that
	// thread exits.
	runtime.LockOSThread()
	measuredCore, err := applyCorePolicy(policy)
	if err != nil {
		return 0, err
	}
	if err := unix.Setpriority(unix.PRIO_PROCESS, 0, int(HighPriority)); err != nil {
		return 0, fmt.Errorf("set the niceness: %w", err)
	}
	// The shell sets up the network, and then replaces itself with this program ($0) and its arguments ($@).
	const setup = `ip link set lo up && ip route add local 10.244.0.0/16 dev lo && exec "$0" "$@"`
	cmd := exec.CommandContext(context.WithoutCancel(ctx), "/bin/sh", append([]string{"-c", setup, self}, os.Args[1:]...)...)
	cmd.Env = append(os.Environ(), isolatedVariable+"="+strconv.Itoa(measuredCore))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	// With its own session, the child gets Ctrl-C only once, through this process, and does not share the priority of the user's shell.
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGTERM, Setsid: true}
	code, err := supervise(ctx, cmd)
	if err != nil {
		return 0, fmt.Errorf("run in a network namespace: %w", err)
	}
	return code, nil
}

func applyCorePolicy(policy CorePolicy) (int, error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		return 0, fmt.Errorf("read the cores of this process: %w", err)
	}
	allowed := coresOf(set)
	last := allowed[len(allowed)-1]
	if policy == ReserveLastCore && len(allowed) > 1 {
		set.Clear(last)
	}
	if err := unix.SchedSetaffinity(0, &set); err != nil {
		return 0, fmt.Errorf("leave core %d: %w", last, err)
	}
	return last, nil
}

func coresOf(set unix.CPUSet) []int {
	var cores []int
	maxCores := len(set) * strconv.IntSize // the set is an array of machine words, with one bit per core
	for core := range maxCores {
		if set.IsSet(core) {
			cores = append(cores, core)
		}
	}
	return cores
}

// Cores returns the core for the measured processes, and the cores on which this process may run.
func Cores() (measured int, others []int, err error) {
	measured, err = strconv.Atoi(os.Getenv(isolatedVariable))
	if err != nil {
		return 0, nil, fmt.Errorf("%s: %w", isolatedVariable, err)
	}
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		return 0, nil, fmt.Errorf("read the cores of this process: %w", err)
	}
	return measured, coresOf(set), nil
}

// Pin moves the main thread of a process to one core, and gives the process HighPriority.
func Pin(pid, core int) error {
	var set unix.CPUSet
	set.Set(core)
	if err := unix.SchedSetaffinity(pid, &set); err != nil {
		return fmt.Errorf("pin process %d to core %d: %w", pid, core, err)
	}
	return SetPriority(pid, HighPriority)
}

// Machine describes the host in one line: processor, cores, memory, kernel, load.
func Machine() string { return Hardware() + ", load " + readFirstWord("/proc/loadavg") }

// Hardware is like Machine, but without the load, so its result is the same in every run.
func Hardware() string {
	model := readProcField("/proc/cpuinfo", "model name")
	// An unknown size is shown as 0 GiB.
	kib, _ := strconv.ParseInt(strings.TrimSuffix(readProcField("/proc/meminfo", "MemTotal"), " kB"), 10, 64)
	gib := kib / (1024 * 1024)
	return fmt.Sprintf("%s, %d cores, %d GiB, Linux %s", model, machineCoreCount(), gib, readFirstWord("/proc/sys/kernel/osrelease"))
}

// machineCoreCount returns the number of cores, regardless of this process's affinity.
func machineCoreCount() int {
	b, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return runtime.NumCPU()
	}
	return strings.Count("\n"+string(b), "\nprocessor\t")
}

func readProcField(path, name string) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return "unknown"
	}
	for line := range strings.Lines(string(b)) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return "unknown"
}

func readFirstWord(path string) string {
	b, err := os.ReadFile(path)
	if fields := strings.Fields(string(b)); err == nil && len(fields) > 0 {
		return fields[0]
	}
	return "unknown"
}

// Quick reports whether the environment variable QUICK asks for a short run with fewer repetitions.
func Quick() bool { return !slices.Contains([]string{"", "0"}, os.Getenv("QUICK")) }
