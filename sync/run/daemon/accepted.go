package daemon

import (
	"os"
	"path/filepath"

	"headgate/internal/statefile"
	"headgate/sync/config"
)

// AcceptedFile is the path of a copy of the configuration file that the daemon accepted last. A host that boots with a mistake in
// its configuration uses the copy to serve what it served before.
func AcceptedFile(stateDir string) string { return filepath.Join(stateDir, "headgate.yaml") }

// The mode of the copy: the proxy's user reads it by the group of the folder.
const acceptedMode = 0o640

// keepAccepted copies the configuration file that is in force. A failure matters only if the file has a mistake at the next boot.
func (d *daemon) keepAccepted() {
	if d.file == "" || d.config.Proxy.Mode != config.External {
		return
	}
	text, err := os.ReadFile(d.file)
	if err == nil {
		err = statefile.Write(AcceptedFile(d.config.StateDir), text, acceptedMode)
	}
	if err != nil {
		d.log.Warn("cannot save a copy of the configuration: if it has a mistake at the next boot, the proxy will not serve", "err", err)
	}
}
