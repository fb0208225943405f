package admin

import (
	"cmp"
	"slices"

	"headgate/internal/health"
)

// Process is what the daemon found when it asked the VIP process or the stream process.
type Process struct {
	PID int `json:"pid,omitempty"`
	// Version is "" if the process is of a release that does not report it.
	Version string `json:"version,omitempty"`
	// Error says why it does not answer; "" if it does.
	Error string `json:"error,omitempty"`
	// Faults say what it should serve on this host, and does not. Status.Conditions has the same faults with their codes.
	Faults []string `json:"faults,omitempty"`
	// ChangedKeys are the keys of the configuration that wait for a restart of the process. Status.PendingRestart shows them.
	ChangedKeys []string `json:"-"`
}

// processConditions describes the installed binary and the processes beside the daemon.
func (s Status) processConditions() (list health.List) {
	if s.BinaryVersion != "" && s.BinaryVersion != s.Version {
		list.Add(health.DaemonOutdated, "the daemon is version %s, and this binary is %s: finish the installation of the package, "+
			"or run `systemctl restart headgate headgate-vip`", s.Version, s.BinaryVersion)
	}
	vip := processKind{
		name: "VIP process", unit: "headgate-vip", unreachable: health.VIPProcessUnreachable,
		upgradeAdvice: "run `systemctl restart headgate-vip`", upgradeRemedy: "systemctl restart headgate-vip",
	}
	stream := processKind{
		name: "stream process", unit: "headgate-stream", unreachable: health.StreamProcessUnreachable,
		upgradeAdvice: "it switches to a new binary by itself, and `journalctl -u headgate-stream` says why it has not",
		upgradeRemedy: "journalctl -u headgate-stream -n 50",
	}
	return slices.Concat(list, s.conditionsOf(s.VIPProcess, vip), s.conditionsOf(s.StreamProcess, stream))
}

// processKind holds what differs between the conditions of the VIP process and those of the stream process.
type processKind struct {
	name, unit                   string
	unreachable                  health.Code
	upgradeAdvice, upgradeRemedy string
}

func (s Status) conditionsOf(p *Process, kind processKind) (list health.List) {
	switch {
	case p == nil:
		return nil
	case p.Error != "":
		list.Add(kind.unreachable, "the %s does not answer: %s; see `systemctl status %s`", kind.name, p.Error, kind.unit)
	case p.Version != s.Version:
		c := health.New(health.ProcessOutdated, "the %s is version %s, and the daemon is %s: %s",
			kind.name, cmp.Or(p.Version, "0.2 or older"), s.Version, kind.upgradeAdvice)
		list = append(list, c.About(kind.unit).WithRemedy(kind.upgradeRemedy))
	}
	if len(s.Conditions) == 0 { // only a daemon of release 0.4 or older sends faults without their conditions
		for _, fault := range p.Faults {
			c := health.New(health.Unknown, "%s", fault).WithRemedy("journalctl -u " + kind.unit + " -n 50")
			c.Degrades = true
			list = append(list, c)
		}
	}
	return list
}
