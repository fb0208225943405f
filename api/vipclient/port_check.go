package vipclient

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"headgate/config"
	"headgate/internal/socket"
	"headgate/vip/nat"
)

// PortCheckPath is the URL path on the socket of the VIP process (headgate-vip) that starts a port check.
const PortCheckPath = "/v1/trial"

// PortCheck is the result of a test in which the edge hosts connect to each other's TCP ports.
type PortCheck struct {
	Host  string    `json:"host"`
	Began time.Time `json:"began"`
	// Inbound has the attempts of other hosts to connect to this host. Outbound has this host's attempts to connect to the others.
	// Both are sorted by address.
	Inbound  []Attempt `json:"inbound"`
	Outbound []Attempt `json:"outbound"`
	// QueryErrorsByHost has the hosts that could not be asked to connect, each with the reason.
	QueryErrorsByHost map[string]string `json:"unasked"`
	// Drops has the counters of dropped packets, including the packets of this check.
	Drops []nat.Drops `json:"drops"`
}

// Attempt is the result of connecting to one port.
type Attempt struct {
	Target
	// From and Outcome are empty if no host could be asked.
	From    string  `json:"from"`
	Outcome Outcome `json:"outcome"`
}

// Tried reports whether a packet was sent.
func (a Attempt) Tried() bool { return a.Outcome == Open || a.Outcome.Failed() }

// Target is a TCP port of an edge host, either on its own address or on a virtual IP address (VIP).
type Target struct {
	Address netip.AddrPort `json:"address"`
	Use     Use            `json:"use"`
	// Host is the host that currently has the address.
	Host string `json:"host"`
}

// DaemonListeners returns the addresses on which the daemon listens for other machines: that of the admission webhook, and that of the
// metrics (the setting metrics.remote).
func DaemonListeners(c config.Config) (list []Target) {
	for _, l := range []struct {
		listen string
		use    Use
	}{
		{listen: c.Webhook.Listen, use: Webhook},
		{listen: c.Metrics.Remote.Address().String(), use: RemoteMetrics},
	} {
		if address, err := netip.ParseAddrPort(l.listen); err == nil && !address.Addr().IsLoopback() { // a disabled listener has no valid address
			list = append(list, Target{Address: address, Use: l.use})
		}
	}
	return list
}

// Use says what a port is for.
type Use string

// The purposes of ports.
const (
	// BetweenHosts is a port on which the hosts exchange gossip, heartbeats or connection tracking entries.
	BetweenHosts Use = "betweenHosts"
	// OwnListener is a listener on a host's own address. It is tested instead of the VIPs if none of them can be tested.
	OwnListener Use = "ownListener"
	// InProcess is a port on a VIP that nginx or headgate's TCP proxy serves.
	InProcess Use = "inProcess"
	// InKernel is a port that the kernel forwards.
	InKernel Use = "inKernel"
	// Webhook is the port of the admission webhook, on a VIP or on a host's own address.
	Webhook Use = "webhook"
	// RemoteMetrics is the port that Prometheus scrapes.
	RemoteMetrics Use = "remoteMetrics"
)

// Outcome is the result of an attempt to connect. Its values are sent between hosts and shown to users. If the port could not be tested,
// the value is a text with the reason, such as "it has no route to the address".
type Outcome string

// The outcomes of a connection that was tried.
const (
	Open     Outcome = "open"
	Refused  Outcome = "refused"
	Rejected Outcome = "unreachable" // an ICMP error, or no machine has the address
	Silent   Outcome = "no answer"
)

func (o Outcome) Failed() bool { return o == Refused || o == Rejected || o == Silent }

// CheckPorts makes the VIP process run a port check, which takes some seconds if ports are blocked.
// The error wraps socket.ErrUnreachable if the process is not running.
func CheckPorts(ctx context.Context, p Paths) (PortCheck, error) {
	return socket.CallJSON[PortCheck](ctx, p.process(), socket.Request{Method: http.MethodPost, Path: PortCheckPath})
}
