package admin

import (
	"slices"

	"headgate/internal/health"
)

// Process is the status of a helper process, as the daemon last queried it.
type Process struct {
	PID     int    `json:"pid,omitempty"`
	Version string `json:"version,omitempty"`
	Error   string `json:"error,omitempty"`
	// Faults describes what the process fails to serve on this host.
	Faults []string `json:"faults,omitempty"`
	// KeptVIPs lists the VIPs of other hosts whose connections this host keeps after a failover, while they are in use.
	KeptVIPs []string `json:"keptVIPs,omitempty"`
	// ChangedKeys lists the changed configuration keys that take effect only when the process restarts.
	ChangedKeys []string `json:"-"`
	// OnlyRoutesAreMissing is set if the VIP process does not answer, and its only work would be to add the host's first routes to pods.
	OnlyRoutesAreMissing bool `json:"-"`
}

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
		upgradeAdvice: "it normally switches to a new binary by itself; `journalctl -u headgate-stream` shows why it has not",
		upgradeRemedy: "journalctl -u headgate-stream -n 50",
	}
	return slices.Concat(list, s.conditionsOf(s.VIPProcess, vip), s.conditionsOf(s.StreamProcess, stream))
}

type processKind struct {
	name, unit                   string
	unreachable                  health.Code
	upgradeAdvice, upgradeRemedy string // for an outdated process: the end of the message, and the suggested command
}

// p is nil if the process neither runs nor is needed.
func (s Status) conditionsOf(p *Process, kind processKind) (list health.List) {
	switch {
	case p == nil:
		return nil
	case p.OnlyRoutesAreMissing && s.StartedByHand:
		c := health.New(kind.unreachable, "this host does not reach all pods, and no VIP process adds routes to them: add the routes yourself")
		list = append(list, c.WithRemedy("headgate reach"))
	case p.Error != "" && s.StartedByHand:
		list.Add(kind.unreachable, "the %s does not answer: %s", kind.name, p.Error)
	case p.Error != "":
		list.Add(kind.unreachable, "the %s does not answer: %s; see `systemctl status %s`", kind.name, p.Error, kind.unit)
	case p.Version != s.Version:
		c := health.New(health.ProcessOutdated, "the %s is version %s, and the daemon is %s: %s",
			kind.name, p.Version, s.Version, kind.upgradeAdvice)
		list = append(list, c.About(kind.unit).WithRemedy(kind.upgradeRemedy))
	}
	return list
}
