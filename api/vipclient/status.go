package vipclient

import (
	"time"

	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/group/gossip"
	"headgate/internal/health"
	"headgate/vip/conntracksync"
	"headgate/vip/drain"
	"headgate/vip/heartbeat"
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
	// Conditions has the same entries with their codes. Read it through AllConditions, which also covers older releases.
	Conditions health.List `json:"conditions,omitempty"`

	speaker.Status

	// Detectors report how each member is heard; empty when this host is alone, as are the next three.
	Detectors []heartbeat.MemberStatus `json:"detectors"`
	Strangers []heartbeat.Stranger     `json:"strangers"` // whose packets are rejected
	Gossip    *gossip.Status           `json:"gossip,omitempty"`
	Flows     []Flow                   `json:"flows"` // the VIPs whose connections are being drained
	// DetectorStalls counts how often the detectors found this process stalled, and paused judging.
	DetectorStalls uint64  `json:"detectorStalls"`
	Counts         []Count `json:"counts"`
	Routes         Routes  `json:"routes,omitzero"`
	// Hook is nil without vip.hook.
	Hook *Hook `json:"hook,omitempty"`
	// Tunnel is nil unless a group announces addresses by BGP.
	Tunnel *drain.TunnelStatus `json:"tunnel,omitempty"`
	// Services is nil without TCP and UDP services.
	Services *Services `json:"services,omitempty"`
	// ControlPlane lists the endpoints behind vip.controlPlane.
	ControlPlane []ControlPlaneEndpoint `json:"controlPlane,omitempty"`
	// BGP holds the sessions with routers.
	BGP []bgpconfig.Session `json:"bgp,omitempty"`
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
	Flushes  int                  `json:"flushes"`
	Copies   conntracksync.Status `json:"copies"`
	Problems []string             `json:"problems,omitempty"`
	// Conditions has each of the problems with its code. A VIP process of release 0.4 or older sends none.
	Conditions health.List `json:"conditions,omitempty"`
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
