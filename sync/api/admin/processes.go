package admin

import (
	"cmp"
	"fmt"
)

// Process is what the daemon found when it asked the VIP process or the stream process.
type Process struct {
	PID int `json:"pid,omitempty"`
	// Version is "" if the process is of a release that does not report it.
	Version string `json:"version,omitempty"`
	// Error says why it does not answer; "" if it does.
	Error string `json:"error,omitempty"`
	// Faults say what it should serve on this host, and does not.
	Faults []string `json:"faults,omitempty"`
	// ChangedKeys are the keys of the configuration that wait for a restart of the process. Status.PendingRestart shows them.
	ChangedKeys []string `json:"-"`
}

// processFaults is the part of Degraded that concerns the installed binary and the processes beside the daemon.
func (s Status) processFaults() (why []string) {
	if s.BinaryVersion != "" && s.BinaryVersion != s.Version {
		why = append(why, fmt.Sprintf("the daemon is version %s, and this binary is %s: finish the installation of the package, "+
			"or run `systemctl restart headgate headgate-vip`", s.Version, s.BinaryVersion))
	}
	why = append(why, s.VIPProcess.faults("VIP process", "headgate-vip", s.Version, "run `systemctl restart headgate-vip`")...)
	return append(why, s.StreamProcess.faults("stream process", "headgate-stream", s.Version,
		"it switches to a new binary by itself, and `journalctl -u headgate-stream` says why it has not")...)
}

func (p *Process) faults(name, unit, version, toUpgrade string) []string {
	switch {
	case p == nil:
		return nil
	case p.Error != "":
		return []string{fmt.Sprintf("the %s does not answer: %s; see `systemctl status %s`", name, p.Error, unit)}
	case p.Version != version:
		return append([]string{fmt.Sprintf("the %s is version %s, and the daemon is %s: %s", name, cmp.Or(p.Version, "0.2 or older"), version, toUpgrade)}, p.Faults...)
	}
	return p.Faults
}
