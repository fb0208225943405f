package vipclient

import (
	"cmp"
	"fmt"
	"time"

	"headgate/gateway/peering"
	"headgate/sync/config"
	"headgate/sync/gossip"
	"headgate/vip/detect"
	"headgate/vip/flows"
	"headgate/vip/flowsync"
	"headgate/vip/grade"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

// Status is what the process reports on itself; `headgate vip status -o json` prints it.
type Status struct {
	Version   string    `json:"version"`
	PID       int       `json:"pid"`
	Started   time.Time `json:"started"`
	Time      time.Time `json:"time"`
	Scheduler string    `json:"scheduler"`
	// Degraded says what keeps the VIPs from being as safe as they could be; empty when nothing does.
	Degraded []string `json:"degraded"`

	speaker.Status

	// Detectors report how each member is heard; empty when this host is alone, as are the next three.
	Detectors []detect.MemberStatus `json:"detectors"`
	Strangers []detect.Stranger     `json:"strangers"` // whose packets are rejected
	Gossip    *gossip.Status        `json:"gossip,omitempty"`
	Flows     []Flow                `json:"flows"` // the VIPs whose connections are being drained
	// DetectorStalls counts how often the detectors found this process stalled, and paused judging.
	DetectorStalls uint64  `json:"detectorStalls"`
	Counts         []Count `json:"counts"`
	Routes         Routes  `json:"routes,omitzero"`
	// Hook is nil without vip.hook.
	Hook *Hook `json:"hook,omitempty"`
	// Tunnel is nil unless a group announces addresses by BGP.
	Tunnel *flows.TunnelStatus `json:"tunnel,omitempty"`
	// Services is nil without TCP and UDP services.
	Services *Services `json:"services,omitempty"`
	// BGP holds the sessions with routers.
	BGP []peering.Session `json:"bgp,omitempty"`
	// ChangedKeys are the keys of the configuration that a reload has found changed, and that need a restart of this process.
	ChangedKeys []string `json:"changedKeys,omitempty"`
	// ConfigFaults say which parts of the last accepted configuration the process does not use.
	ConfigFaults []string `json:"configFaults,omitempty"`
	// RoutesOnly is set if the process was started without a VIP.
	RoutesOnly bool `json:"routesOnly,omitempty"`
}

// Flow is a VIP whose open connections are drained after a planned move.
type Flow struct {
	VIP   string    `json:"vip"`
	Role  string    `json:"role"` // "forwarding" or "keeping"
	To    string    `json:"to,omitempty"`
	Until time.Time `json:"until"`
}

// Count is how often a VIP entered a state for a reason.
type Count struct {
	VIP    string         `json:"vip"`
	State  string         `json:"state"`
	Reason speaker.Reason `json:"reason"`
	Count  uint64         `json:"count"`
}

// Routes counts the routes to pods that the process keeps.
type Routes struct {
	Installed int `json:"installed"`
	Failed    int `json:"failed"`
}

// Services sums up the TCP and UDP services.
type Services struct {
	// InKernel counts the ports that the kernel forwards, Addresses the service addresses.
	InKernel  int `json:"inKernel"`
	Addresses int `json:"addresses"`
	nat.Totals
	// Pinned counts the flows of direct return that a change of nodes has taken off their hash, in the whole group.
	Pinned int `json:"pinned,omitempty"`
	// Flushes counts how often somebody removed the rules.
	Flushes  int             `json:"flushes"`
	Copies   flowsync.Status `json:"copies"`
	Problems []string        `json:"problems,omitempty"`
	// Unserved are those of the problems that keep the kernel or an address from serving.
	Unserved []string `json:"unserved,omitempty"`
	// Obstacles are those of the problems that a setting of this host causes, each with its remedy.
	Obstacles []nat.Obstacle `json:"obstacles,omitempty"`
	// Firewalled are those of the problems that a forward chain of this host causes.
	Firewalled []string `json:"firewalled,omitempty"`
	// OffLink is the first service address that lies in no network of this host, while neither vip.routed nor its pool says how it is reached.
	OffLink string `json:"offLink,omitempty"`
}

// StartedWithoutVIPs reports whether VIPs were configured only after the process had started.
func (s Status) StartedWithoutVIPs(c config.Config) bool { return s.RoutesOnly && c.SharesAddresses() }

// Faults lists what somebody should look at, the gravest first.
func (s Status) Faults() []string {
	list := []string{}
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	if s.Gossip != nil && s.Gossip.Clash != "" {
		add("%s", s.Gossip.Clash)
	}
	for _, v := range s.VIPs {
		if fault := s.vipFault(v); fault != "" {
			add("%s", fault)
		}
	}
	list = append(list, s.hookFaults()...)
	if !s.Ready {
		add("the proxy of this host cannot serve: %s", s.Health)
	}
	if s.Lowered != "" {
		own := cmp.Or(s.Grade.Grade, grade.Down) // a process of an older release lowers its priority only when it is down
		add("this host is %s, and gives way to healthier hosts: %s; see '%s'", own, s.Lowered, s.gradeCommand())
	}
	if s.Draining {
		add("this host is drained: 'headgate undrain' ends that")
	}
	for _, p := range s.Members {
		switch {
		case p.Error != "":
			add("%s is not understood: %s", p.Host, p.Error)
		case !p.Alive:
			add("%s is not there: %s", p.Host, p.Reason)
		case !p.Ready:
			add("%s is alive, but its proxy cannot serve", p.Host)
		case p.Grade.IsFault():
			add("%s is %s; see 'headgate status' there", p.Host, p.Grade)
		}
	}
	if s.Lasting && len(s.Members) > 0 {
		add("no other host could take over")
	}
	if len(s.Members) >= speaker.MaxHosts {
		add("the group has %d hosts, and at most %d are supported: split it into groups with VIPs of their own", len(s.Members)+1, speaker.MaxHosts)
	}
	return append(list, s.weak()...)
}

// gradeCommand is the command that says more about this host's grade.
func (s Status) gradeCommand() string {
	if s.Grade.Has(grade.Network) {
		return "headgate reach"
	}
	return "headgate status"
}

// vipFault says why a VIP has no owner, or why this host could not own it; "" if neither is so.
func (s Status) vipFault(v speaker.VIPStatus) string {
	switch {
	case len(v.Occupied) > 0 && len(v.Addresses) == 0: // reported with the services
	case v.Owner == "" && v.Occupant != "":
		return v.Name + " has no owner: " + s.occupant(v.Occupant)
	case v.Unrouted:
		return v.Name + " reaches no router, because no BGP session carries it: see 'headgate bgp status'"
	case v.Owner == "" && v.State != speaker.Init && v.Mode == speaker.ByAll:
		return fmt.Sprintf("no host announces %s: this host %s", v.Name, v.Wants)
	case v.Owner == "" && v.State != speaker.Init:
		return fmt.Sprintf("%s has no owner: this host %s", v.Name, v.Wants)
	case v.Why != "" && !v.Excluded:
		return fmt.Sprintf("this host cannot take %s: %s", v.Name, v.Why)
	}
	return ""
}

// weak lists the detectors and gossip paths that fail although the host is heard.
func (s Status) weak() []string {
	var list []string
	for _, p := range s.Detectors {
		for _, d := range p.Detectors {
			if d.Lost {
				list = append(list, fmt.Sprintf("%s is not heard by %s, only by others", p.Host, d.Detector))
			}
		}
	}
	if s.Gossip != nil {
		for _, c := range s.Gossip.Conditions {
			list = append(list, c.Peer+": "+c.Message)
		}
	}
	return list
}
