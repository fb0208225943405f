package resources

import (
	"fmt"
	"path/filepath"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/gateway/model"
	"headgate/internal/process"
	"headgate/sync/nginx/luapush"
)

type sample struct {
	proc    string
	config  *config.Config
	proxy   luapush.Resources
	busiest busiestEndpoint
	model   *model.Model // the proxy's configuration; nil before the first build

	masterPID      int
	conntrackUsers map[string]int64
}

// readSysctl returns the numbers in a file below /proc/sys. They are zero if the file is missing, as it is for a module that is not loaded.
func readSysctl(proc, name string) (numbers [3]int64) {
	if text, err := process.FS(proc).Sysctl(name); err == nil {
		_, _ = fmt.Sscan(text, &numbers[0], &numbers[1], &numbers[2]) // most files have fewer than three numbers
	}
	return numbers
}

// The daemon cannot see the kernel refuse an entry, so it assumes refusals from a usage of 99 % on. It does not wait for 100 %, because
// entries come and go, and even a full table is rarely sampled at exactly its limit.
func kernelUsage(used, limit int64) luapush.Usage {
	const practicallyUnlimited = 1 << 50 // systemd sets fs.file-max to the largest integer
	if limit > practicallyUnlimited {
		return luapush.Usage{}
	}
	nearlyFull := used >= limit-limit/100
	return luapush.Usage{Used: used, Limit: limit, Refused: nearlyFull}
}

// nginx's workers run as another user, and report their usage themselves.
func (s *sample) fileDescriptors() map[string]luapush.Usage {
	fileCounts := readSysctl(s.proc, "fs/file-nr")
	allocated, maximum := fileCounts[0], fileCounts[2]
	usages := map[string]luapush.Usage{"system": kernelUsage(allocated, maximum)}
	var limit unix.Rlimit
	if self, err := procfs.Self(); err == nil && unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) == nil {
		if open, err := self.FileDescriptorsLen(); err == nil {
			usages["daemon"] = kernelUsage(int64(open), int64(limit.Cur))
		}
	}
	return usages
}

func conntrackUsage(proc string) luapush.Usage {
	used := readSysctl(proc, "net/netfilter/nf_conntrack_count")[0]
	limit := readSysctl(proc, "net/netfilter/nf_conntrack_max")[0]
	return kernelUsage(used, limit)
}

func (s *sample) conntrack() map[string]luapush.Usage {
	usage := conntrackUsage(s.proc)
	if isAtLeastHalfFull(usage) {
		usage.Users = s.conntrackUsers
	}
	return map[string]luapush.Usage{"table": usage}
}

// disks measures the file systems that headgate uses, each named after its setting. A disk counts as exhausted only once the proxy has
// rejected a request for lack of space.
func (s *sample) disks() map[string]luapush.Usage {
	stateDisk := diskUsage(s.config.StateDir)
	stateDisk.Refused = s.proxy.DiskFull
	// Buffered request bodies are stored on this disk, so name their largest users.
	stateDisk.Users = s.proxy.Usage["body-space"]["bodySpace"].Users
	usages := map[string]luapush.Usage{"stateDir": stateDisk, "runtimeDir": diskUsage(s.config.RuntimeDir)}
	if log := s.config.AccessLog; log.Path != "" && !log.Disabled {
		usages["accessLog"] = diskUsage(filepath.Dir(log.Path))
	}
	return usages
}

// diskUsage counts the blocks that are reserved for root as used, because headgate cannot write to them.
func diskUsage(dir string) luapush.Usage {
	var disk unix.Statfs_t
	if unix.Statfs(dir, &disk) != nil {
		return luapush.Usage{}
	}
	blockSize := int64(disk.Frsize)
	return luapush.Usage{Used: int64(disk.Blocks-disk.Bavail) * blockSize, Limit: int64(disk.Blocks) * blockSize}
}
