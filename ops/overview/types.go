// Package overview summarizes this edge host and the group of hosts with which it shares virtual IP addresses (VIPs). The summary
// covers host health, VIP owners and moves, traffic, and issues that need attention. The dashboard and `headgate top` show it.
package overview

import (
	"time"

	"headgate/api/admin"
	"headgate/gateway/bgpconfig"
	"headgate/internal/health"
	"headgate/sync/telemetry/traffic"
	"headgate/vip/grade"
)

// Overview is what `headgate top -o json` prints. Its size does not depend on the number of routes.
type Overview struct {
	Time     time.Time    `json:"time"`
	Host     string       `json:"host"`
	Version  string       `json:"version"`
	Started  time.Time    `json:"started"`
	Source   admin.Source `json:"source"`
	Revision uint64       `json:"revision"`
	Counts   admin.Counts `json:"counts"`
	// Services and Pods count the distinct Services and pods behind all upstreams. Backends that are named by a URL are not counted.
	Services int `json:"services"`
	Pods     int `json:"pods"`
	// Verdict is the headline. It covers the whole group.
	Verdict health.Verdict `json:"verdict"`
	// Attention lists the issues that need an operator, the most urgent first. MoreAttention counts the issues omitted from the list.
	Attention     []Attention      `json:"attention"`
	MoreAttention int              `json:"moreAttention"`
	Resources     []admin.Resource `json:"resources,omitempty"`
	// Clusters is left out unless the configuration lists clusters.
	Clusters []admin.Cluster `json:"clusters,omitempty"`
	// Hosts lists the members of the group, starting with this host.
	Hosts []EdgeHost `json:"hosts"`
	// VIPs holds at most 50 VIPs, and MoreVIPs counts the rest.
	VIPs     []VIP `json:"vips"`
	MoreVIPs int   `json:"moreVips"`
	// Traffic covers only this host. GroupTraffic covers all hosts, and is omitted while no other host is known.
	Traffic      traffic.Traffic       `json:"traffic"`
	GroupTraffic *traffic.GroupTraffic `json:"groupTraffic,omitempty"`
	// Queues has the 20 longest queues of the group, or of the host to which GroupTraffic is restricted.
	Queues []traffic.Queue `json:"queues,omitempty"`
}

// Severity is "critical" if clients are affected, else "warning".
type Severity = health.Severity

// The severities.
const (
	Critical = health.Critical
	Warning  = health.Warning
)

// Attention is one issue that needs an operator.
type Attention struct {
	Severity Severity `json:"severity"`
	// Topic is "host", "vip", "route", "service" or "certificate". Subject is the name of the affected item, and may be empty.
	Topic    string `json:"topic"`
	Subject  string `json:"subject"`
	Sentence string `json:"sentence"`
	// Remedy is a command that fixes the issue or shows its cause. For an error in a manifest file, it is the file and line to edit.
	Remedy string `json:"remedy"`
	// Code identifies the health condition. It is empty for expiring certificates and for problems of objects.
	Code health.Code `json:"code,omitempty"`
	// Cause is the name that people see: the reason of a problem or of failed requests, or else the code.
	Cause string `json:"cause,omitempty"`
	// Effects describes the conditions that follow from this issue, and therefore have no entry of their own.
	Effects []string `json:"effects,omitempty"`
}

// EdgeHost is a member of the group, as seen from this host.
type EdgeHost struct {
	Name string `json:"name"`
	Self bool   `json:"self"`
	// State is the host's state as `headgate status` shows it. If another host does not report it, its heartbeats decide.
	State   health.State   `json:"state"`
	Verdict health.Verdict `json:"verdict"`
	// Drain says whether a drained host can be stopped. It is omitted if that is not known.
	Drain health.Verdict `json:"drain,omitzero"`
	// Drained is also set if a fault makes State degraded.
	Drained bool   `json:"drained,omitempty"`
	Reason  string `json:"reason,omitempty"`
	// OpenConnections counts the clients that are still connected through the VIPs. It is set only for this host, while it is drained.
	OpenConnections *int `json:"openConnections,omitempty"`
	// Grade is the host's own rating of how well it can serve.
	Grade grade.Assessment `json:"grade,omitzero"`
	// Since is the time when the host came up or went down.
	Since time.Time `json:"since,omitzero"`
	Owns  int       `json:"owns"`
}

// VIPs lists all VIPs and their recent moves between hosts.
type VIPs struct {
	// Unavailable is the error if VIPs are configured but the VIP process does not respond.
	Unavailable string `json:"unavailable,omitempty"`
	VIPs        []VIP  `json:"vips"`
	// Moves are the recent changes of owner that this host has seen, the newest first.
	Moves []VIPMove `json:"moves"`
	// BGP holds the sessions of this host.
	BGP []bgpconfig.Session `json:"bgp,omitempty"`
}

// VIP is one virtual IP address, or several addresses that always move together.
type VIP struct {
	Name      string   `json:"name"`
	Addresses []string `json:"addresses"`
	// UsedBy names the objects that got these addresses from a pool, such as "Gateway shop/public". It is only set in Overview.VIPs.
	UsedBy []string `json:"usedBy,omitempty"`
	// Owner is empty if there is none. Since is when this host first saw that owner.
	Owner string    `json:"owner"`
	Since time.Time `json:"since,omitzero"`
	// ECMP is set if all healthy hosts announce the VIP. It has no single owner, and cannot be moved.
	ECMP bool `json:"ecmp,omitempty"`
	// Candidates lists the eligible hosts in the order in which they would be elected, followed by the ineligible hosts.
	Candidates []Candidate `json:"candidates"`
}

// Candidate is a host that has a VIP in its configuration.
type Candidate struct {
	Host     string `json:"host"`
	Priority int    `json:"priority"`
	Eligible bool   `json:"eligible"`
	// Reason says why the host is not eligible, or why it is ranked last.
	Reason string `json:"reason,omitempty"`
}

// VIPMove is a change of owner. From or To is empty if the VIP had no owner before or after the change.
type VIPMove struct {
	Time time.Time `json:"time"`
	VIP  string    `json:"vip"`
	From string    `json:"from"`
	To   string    `json:"to"`
	// Reason is the code that logs and metrics use, and Sentence explains it.
	Reason   string `json:"reason"`
	Sentence string `json:"sentence"`
}
