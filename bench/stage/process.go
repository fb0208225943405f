package stage

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

// Memory breaks down the resident memory of a process, in bytes.
type Memory struct {
	// PrivateBytes counts the pages of private mappings that only this process uses. They are freed when it exits.
	PrivateBytes int64
	// Common counts the pages of private mappings that other processes use too: libraries, and copy-on-write pages from the parent.
	Common int64
	// Zones counts all resident pages of shared mappings, such as nginx's shared memory zones.
	Zones int64
}

// Resident returns the total, which corresponds to VmRSS.
func (m Memory) Resident() int64 { return m.PrivateBytes + m.Common + m.Zones }

// MemoryOf reads the memory of a process from /proc/PID/smaps (proc(5)).
func MemoryOf(pid int) (Memory, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", pid))
	if err != nil {
		return Memory{}, fmt.Errorf("read the memory of process %d: %w", pid, err)
	}
	m, err := parseSmaps(string(b))
	if err != nil {
		return m, fmt.Errorf("the memory of process %d: %w", pid, err)
	}
	return m, nil
}

// parseSmaps adds up the mappings in an smaps file. Each begins with a line "address permissions …", followed by lines "Name: n kB".
func parseSmaps(smaps string) (Memory, error) {
	m := Memory{}
	// These two maps say to which field of m a line is added. The first is for a private mapping, and the second for a shared mapping.
	// In the names of the lines, "Private" and "Shared" mean something else: whether another process currently uses the pages too.
	privateMapping := map[string]*int64{
		"Private_Clean:": &m.PrivateBytes, "Private_Dirty:": &m.PrivateBytes, "Shared_Clean:": &m.Common, "Shared_Dirty:": &m.Common,
	}
	sharedMapping := map[string]*int64{
		"Private_Clean:": &m.Zones, "Private_Dirty:": &m.Zones, "Shared_Clean:": &m.Zones, "Shared_Dirty:": &m.Zones,
	}
	fieldByLineName := privateMapping
	for line := range strings.Lines(smaps) {
		words := strings.Fields(line)
		switch {
		case len(words) < 2:
		case !strings.HasSuffix(words[0], ":"): // the first line of a mapping
			fieldByLineName = privateMapping
			if strings.HasSuffix(words[1], "s") { // permissions such as "rw-s"
				fieldByLineName = sharedMapping
			}
		case fieldByLineName[words[0]] != nil:
			kib, err := strconv.ParseInt(words[1], 10, 64)
			if err != nil {
				return m, fmt.Errorf("%s %w", words[0], err)
			}
			*fieldByLineName[words[0]] += kib * 1024
		}
	}
	return m, nil
}

// ProportionalMemory returns the total proportional set size (PSS) of the processes in bytes, in which a shared page counts only once.
func ProportionalMemory(pids ...int) (int64, error) {
	var sum int64
	for _, pid := range pids {
		memory, err := process.ByPID(pid).Memory()
		if err != nil {
			return 0, fmt.Errorf("read the memory of process %d: %w", pid, err)
		}
		sum += int64(memory.Pss)
	}
	return sum, nil
}

// OwnMemory is like ProportionalMemory, but leaves out mapped files, whose pages the kernel can take back.
func OwnMemory(pids ...int) (int64, error) {
	var sum int64
	for _, pid := range pids {
		rollup, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		if err != nil {
			return 0, fmt.Errorf("read the memory of process %d: %w", pid, err)
		}
		for line := range strings.Lines(string(rollup)) {
			var name string
			var kib int64
			if _, err := fmt.Sscan(line, &name, &kib); err == nil && (name == "Pss_Anon:" || name == "Pss_Shmem:") {
				sum += kib * 1024
			}
		}
	}
	return sum, nil
}

// AnonymousMemory is the resident memory of a process without its mapped files, such as its binary, in bytes.
func AnonymousMemory(pid int) (int64, error) {
	memory, err := process.ByPID(pid).Memory()
	if err != nil {
		return 0, fmt.Errorf("read the memory of process %d: %w", pid, err)
	}
	return int64(memory.Anonymous), nil
}

// ProcessCPU returns the total CPU time of all threads of a process.
func ProcessCPU(pid int) (time.Duration, error) {
	// As in clock_getcpuclockid(3), the ID of a process's CPU clock is its inverted PID, followed by three bits for the type of clock.
	const typeBits = 3
	const schedulerClock = 2 // CPUCLOCK_SCHED
	clockID := int32(^pid<<typeBits | schedulerClock)
	var spent unix.Timespec
	if err := unix.ClockGettime(clockID, &spent); err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(spent.Nano()), nil
}

// WakeUps returns how often the current threads of a process have woken up. It counts how often they went to sleep, which is
// voluntary_ctxt_switches in proc_pid_status(5).
func WakeUps(pid int) (int64, error) {
	threads, err := procfs.AllThreads(pid)
	if err != nil {
		return 0, fmt.Errorf("list the threads of process %d: %w", pid, err)
	}
	var sum int64
	for _, thread := range threads {
		status, _ := thread.NewStatus() // empty if the thread has just ended
		sum += int64(status.VoluntaryCtxtSwitches)
	}
	return sum, nil
}
