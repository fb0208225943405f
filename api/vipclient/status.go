package vipclient

import (
	"strings"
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

// Status is the state of the VIP process. `headgate vip status -o json` prints it.
type Status struct {
	Version   string    `json:"version"`
	PID       int       `json:"pid"`
	Started   time.Time `json:"started"`
	Time      time.Time `json:"time"`
	Scheduler string    `json:"scheduler"` // the kernel's scheduling policy for the process
	// Degraded has a message for each fault that affects the VIPs or their failover.
	Degraded []string `json:"degraded"`
	// Conditions has the same entries with their codes.
	Conditions health.List `json:"conditions,omitempty"`

	speaker.Status

	// Heartbeats has the heartbeat statistics for each other host. This field and the next three are empty on a host without a group.
	Heartbeats      []heartbeat.MemberStatus   `json:"detectors"`
	RejectedSenders []heartbeat.RejectedSender `json:"strangers"`
	Gossip          *gossip.Status             `json:"gossip,omitempty"`
	// LostAddress is the IP address that gossip and heartbeats use, if the host no longer has it.
	LostAddress string `json:"lostAddress,omitempty"`
	Flows       []Flow `json:"flows"` // the VIPs whose connections are being drained
	// DetectorStalls counts how often failure detection paused because this process itself had stalled.
	DetectorStalls uint64  `json:"detectorStalls"`
	Counts         []Count `json:"counts"` // state changes of the VIPs
	Routes         Routes  `json:"routes,omitzero"`
	// Hook is nil unless vip.hook is set.
	Hook *Hook `json:"hook,omitempty"`
	// Tunnel is nil unless several hosts announce VIPs by BGP.
	Tunnel *drain.TunnelStatus `json:"tunnel,omitempty"`
	// Services is nil without TCP and UDP services.
	Services *Services `json:"services,omitempty"`
	// ControlPlane lists the Kubernetes API servers and other endpoints that are load-balanced because of vip.controlPlane.
	ControlPlane []ControlPlaneEndpoint `json:"controlPlane,omitempty"`
	BGP          []bgpconfig.Session    `json:"bgp,omitempty"`
	// ChangedKeys lists the changed configuration keys that take effect only when this process restarts.
	ChangedKeys []string `json:"changedKeys,omitempty"`
	// ConfigFaults describes the parts of the last valid configuration that the process does not use.
	ConfigFaults []string `json:"configFaults,omitempty"`
	// RoutesOnly is true if the process was started without VIPs and without a group, so that it only manages the routes to pods.
	RoutesOnly bool `json:"routesOnly,omitempty"`
	// WithoutVIPs is true if the process was started without VIPs and pools, whether or not it is in a group.
	WithoutVIPs bool `json:"withoutVIPs,omitempty"`
	// IgnoredMembers says why a missing or unusable key keeps a host without VIPs out of its group.
	IgnoredMembers string `json:"ignoredMembers,omitempty"`
}

// Flow describes a VIP whose old connections are still being served after a move. The new owner forwards their packets (role
// "forwarding") to the previous owner, which keeps serving them (role "keeping").
type Flow struct {
	VIP   string    `json:"vip"`
	Role  string    `json:"role"`
	To    string    `json:"to,omitempty"` // the host that gets the forwarded packets
	Until time.Time `json:"until"`
	// WhileInUse is set if a fault has caused the move. Until is then postponed while connections are open, for at most 24 hours.
	WhileInUse bool `json:"whileInUse,omitempty"`
}

// KeptVIPs returns the VIPs of other hosts whose connections this host keeps while they are in use.
func (s Status) KeptVIPs() (names []string) {
	for _, v := range s.VIPs {
		if v.KeepsConnections {
			names = append(names, v.Name)
		}
	}
	return names
}

// DescribeKeptVIPs explains a result of KeptVIPs to the administrator.
func DescribeKeptVIPs(names []string) string {
	return "this host still serves connections to " + strings.Join(names, ", ") + " from an earlier failover, for up to 24 hours; " +
		"a reboot or a stop of the proxy cuts them"
}

// Count is the number of times that a VIP has entered a state for one reason.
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

// Services summarizes the forwarding of TCP and UDP Services.
type Services struct {
	// InKernel is the number of ports that the kernel forwards. Addresses is the number of Service addresses.
	InKernel   int `json:"inKernel"`
	Addresses  int `json:"addresses"`
	nat.Totals     // the kernel's counters for all forwarded Services
	// Pinned counts the pinned flows of the whole group. With direct server return, a hash assigns each flow to a node. When the nodes change,
	// the existing flows are pinned to their old node, so that they do not break.
	Pinned   int                  `json:"pinned,omitempty"`
	Flushes  int                  `json:"flushes"`
	Copies   conntracksync.Status `json:"copies"` // the replication of connection tracking entries
	Problems []string             `json:"problems,omitempty"`
	// Conditions has the same entries as Problems, with their codes.
	Conditions health.List `json:"conditions,omitempty"`
	// Unserved is the subset of Problems that stop traffic.
	Unserved []string `json:"unserved,omitempty"`
	// Obstacles is the subset of Problems that are caused by a setting of this host, each with its fix.
	Obstacles []nat.Obstacle `json:"obstacles,omitempty"`
	// Firewalled is the subset of Problems that are caused by a forward chain of this host's firewall.
	Firewalled []string `json:"firewalled,omitempty"`
	// OffLink is the first Service address that clients may be unable to reach, or "". That is an address outside all subnets of this host,
	// for which neither the setting vip.routed nor the address's pool says how the traffic gets to this host.
	OffLink string `json:"offLink,omitempty"`
}

// ManagesVIPs reports whether the process can take the addresses of a pool.
func (s Status) ManagesVIPs() bool { return !s.RoutesOnly && !s.WithoutVIPs }

// NeedsRestartFor reports whether the process was started before the configuration's VIPs, pools or members were written.
func (s Status) NeedsRestartFor(c config.Config) bool {
	return c.UsesVIPs() && !s.ManagesVIPs() || c.InGroup() && s.RoutesOnly && s.IgnoredMembers == ""
}
