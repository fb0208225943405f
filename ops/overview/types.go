// Package overview summarizes this host and its group: the hosts, the owners of the VIPs and their moves, the traffic, and what needs
// attention. The dashboard and `headgate top` show it.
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
	// Services and Pods count each one once, however many upstreams use it. Hosts that are named by a URL are left out.
	Services int `json:"services"`
	Pods     int `json:"pods"`
	// Attention is what needs a person, the most urgent first. MoreAttention counts what was left out.
	Attention     []Attention `json:"attention"`
	MoreAttention int         `json:"moreAttention"`
	// Resources are the finite resources of this host.
	Resources []admin.Resource `json:"resources,omitempty"`
	// Clusters is left out unless the configuration lists clusters.
	Clusters []admin.Cluster `json:"clusters,omitempty"`
	// Hosts begins with this one.
	Hosts []EdgeHost `json:"hosts"`
	// VIPs are the first 50, and MoreVIPs counts the others.
	VIPs     []VIP `json:"vips"`
	MoreVIPs int   `json:"moreVips"`
	// Traffic is that of this host. GroupTraffic is left out while no other host is known.
	Traffic      traffic.Traffic       `json:"traffic"`
	GroupTraffic *traffic.GroupTraffic `json:"groupTraffic,omitempty"`
}

// Severity is "critical" if clients are affected, else "warning".
type Severity = health.Severity

// The severities.
const (
	Critical = health.Critical
	Warning  = health.Warning
)

// Attention is one thing that needs a person.
type Attention struct {
	Severity Severity `json:"severity"`
	// Topic is "host", "vip", "route", "service" or "certificate". Subject names one of them, or is empty.
	Topic    string `json:"topic"`
	Subject  string `json:"subject"`
	Sentence string `json:"sentence"`
	// Remedy is the command that solves it, or else the one that shows the cause; for a manifest, the file and line to edit.
	Remedy string `json:"remedy"`
	// Code is that of the condition. Certificates and the problems of objects have none.
	Code health.Code `json:"code,omitempty"`
}

// EdgeHost is a host of the group, as this one sees it.
type EdgeHost struct {
	Name string `json:"name"`
	Self bool   `json:"self"`
	// State is the word that `headgate status` uses. For another host, it covers only what the heartbeats show.
	State health.State `json:"state"`
	// Health is the older form of State: "healthy", "degraded", "drained", "unready" or "down".
	Health string `json:"health"`
	Reason string `json:"reason,omitempty"`
	// Grade is the health grade that the host reports of itself. It is left out for a host of release 0.3 or older.
	Grade grade.Assessment `json:"grade,omitzero"`
	// Since is when it came up or went down.
	Since time.Time `json:"since,omitzero"`
	// Owns counts its VIPs.
	Owns int `json:"owns"`
}

// VIPs are all VIPs and their last moves.
type VIPs struct {
	// Unavailable says why the VIP process could not be asked, if VIPs are configured.
	Unavailable string `json:"unavailable,omitempty"`
	VIPs        []VIP  `json:"vips"`
	// Moves are the last ones that this host's VIP process has seen, the newest first.
	Moves []VIPMove `json:"moves"`
	// BGP holds the sessions of this host.
	BGP []bgpconfig.Session `json:"bgp,omitempty"`
}

// VIP is one address, or a group that moves together.
type VIP struct {
	Name      string   `json:"name"`
	Addresses []string `json:"addresses"`
	// UsedBy names the objects that have these addresses from a pool, such as "Gateway shop/public". Only the overview sets it.
	UsedBy []string `json:"usedBy,omitempty"`
	// Owner is empty if there is none. Since is when this host first saw that owner.
	Owner string    `json:"owner"`
	Since time.Time `json:"since,omitzero"`
	// ECMP is set if all healthy hosts announce the VIP. It has no single owner, and cannot be moved.
	ECMP bool `json:"ecmp,omitempty"`
	// Candidates are in the order of the election, followed by those that are not eligible.
	Candidates []Candidate `json:"candidates"`
}

// Candidate is a host that has a VIP in its configuration.
type Candidate struct {
	Host     string `json:"host"`
	Priority int    `json:"priority"`
	Eligible bool   `json:"eligible"`
	// Reason says why it is not eligible, or comes last.
	Reason string `json:"reason,omitempty"`
}

// VIPMove is a change of owner. From or To is empty for nobody.
type VIPMove struct {
	Time time.Time `json:"time"`
	VIP  string    `json:"vip"`
	From string    `json:"from"`
	To   string    `json:"to"`
	// Reason is a word as in logs and metrics, and Sentence explains it.
	Reason   string `json:"reason"`
	Sentence string `json:"sentence"`
}
