package vipclient

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"time"

	"headgate/config"
	"headgate/vip/nat"
)

// TrialPath is where Try posts.
const TrialPath = "/v1/trial"

// Trial is the result of a connectivity test between the hosts.
type Trial struct {
	Host  string    `json:"host"`
	Began time.Time `json:"began"`
	// Inbound are the attempts of other hosts on this one, Outbound those of this host on the others. Both are sorted by address.
	Inbound  []Attempt `json:"inbound"`
	Outbound []Attempt `json:"outbound"`
	// Unasked has the reason for each member that could not be asked.
	Unasked map[string]string `json:"unasked"`
	// Drops include those of the trial.
	Drops []nat.Drops `json:"drops"`
}

// Attempt is one connection.
type Attempt struct {
	Target
	// From is the host that connects. It and Outcome are "" if no host could be asked.
	From    string  `json:"from"`
	Outcome Outcome `json:"outcome"`
}

// Tried reports whether a packet was sent.
func (a Attempt) Tried() bool { return a.Outcome == Open || a.Outcome.Closed() }

// Target is a TCP port of the group.
type Target struct {
	Address netip.AddrPort `json:"address"`
	Use     Use            `json:"use"`
	// Host has the address now.
	Host string `json:"host"`
}

// DaemonListeners returns the addresses on which the daemon serves the admission webhook and metrics.remote to other machines.
func DaemonListeners(c config.Config) (list []Target) {
	for _, l := range []struct {
		listen string
		use    Use
	}{{c.Webhook.Listen, Webhook}, {c.Metrics.Remote.Address().String(), RemoteMetrics}} {
		if at, err := netip.ParseAddrPort(l.listen); err == nil && !at.Addr().IsLoopback() { // an error means that it is off
			list = append(list, Target{Address: at, Use: l.use})
		}
	}
	return list
}

// Use says what a port is for.
type Use string

// The uses.
const (
	// BetweenHosts is a port of gossip, heartbeats or copies of connections.
	BetweenHosts Use = "betweenHosts"
	// OwnListener is a listener on a host's own address. It stands in for the VIPs where none of them can be tried.
	OwnListener Use = "ownListener"
	// InProcess is a port of the proxy or the stream process on a shared address.
	InProcess Use = "inProcess"
	// InKernel is a port that the kernel forwards.
	InKernel Use = "inKernel"
	// Webhook is the port of the admission webhook, on a VIP or on a host's own address.
	Webhook Use = "webhook"
	// RemoteMetrics is the port that Prometheus scrapes.
	RemoteMetrics Use = "remoteMetrics"
)

// Outcome is the result of an attempt to connect. Its texts are on the wire, and are shown to people.
type Outcome string

// The outcomes of a connection that was tried.
const (
	Open     Outcome = "open"
	Refused  Outcome = "refused"
	Rejected Outcome = "unreachable" // by ICMP, or nobody has the address
	Silent   Outcome = "no answer"
)

// Closed reports that the connection was tried and failed.
func (o Outcome) Closed() bool { return o == Refused || o == Rejected || o == Silent }

// Try has the VIP process run a trial, which takes some seconds if ports are closed. The error wraps ErrUnreachable if there is no
// process.
func Try(ctx context.Context, p Paths) (Trial, error) {
	var t Trial
	code, text, err := call(ctx, p, http.MethodPost, TrialPath, nil)
	if err == nil && (code != http.StatusOK || json.Unmarshal(text, &t) != nil) {
		err = errors.New("the VIP process is of an older release")
	}
	return t, err
}
