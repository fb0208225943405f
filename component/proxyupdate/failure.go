package proxyupdate

import (
	"encoding/json"
	"path/filepath"
	"syscall"

	"headgate/internal/statefile"
	"headgate/sync/assemble"
)

// failure describes an upgrade that has failed. It is valid as long as the same master process runs.
type failure struct {
	MasterPID int    `json:"masterPid"`
	Error     string `json:"error"`
}

// failureFile is the path at which an Upgrade leaves its failure for the daemon, which is usually another process of another user.
type failureFile string

func failureFileOf(paths assemble.Paths) failureFile {
	return failureFile(filepath.Join(paths.ProxyDir, "upgrade-failure.json"))
}

func (f failureFile) write(what failure) error { return statefile.Save(string(f), what, 0o640) }

// read returns the zero value if the file is missing, damaged, or a link that the proxy's user has made.
// The next attempt writes it again.
func (f failureFile) read() failure {
	var what failure
	if text, err := readSmallFile(string(f), syscall.O_NOFOLLOW); err != nil || json.Unmarshal(text, &what) != nil {
		return failure{}
	}
	return what
}

func (f failureFile) clear() {
	_ = statefile.Remove(string(f)) // a file that stays behind is ignored once another master runs
}
