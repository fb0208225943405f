package clusters

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"headgate/api"
	"headgate/api/vipclient"
	"headgate/component"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/group"
	"headgate/group/gossip"
)

// This file implements `headgate clusters wait`. After traffic has been shifted away from a Kubernetes cluster, it asks all gateway
// hosts of the group whether they still have requests or connections there. If none has, the cluster is drained and can be shut down.

const (
	drainTopic gossip.Topic = "clusters-drain"
	// recentRequestWindow is how long a cluster counts as in use after a request. It must exceed 1 s, the interval at which nginx's workers
	// report their activity.
	recentRequestWindow = 3 * time.Second
)

// Drain is the response of GET /clusters/{name}/drain.
type Drain struct {
	Cluster string      `json:"cluster"`
	Drained bool        `json:"drained"`
	Hosts   []HostDrain `json:"hosts"`
}

// HostDrain describes the traffic that one gateway host still has to a cluster.
type HostDrain struct {
	Name string `json:"name"`
	// Left says what keeps the cluster in use, such as "open requests and connections: 2". It is empty if the cluster has drained on this
	// host.
	Left []string `json:"left,omitempty"`
	// Connections counts the requests in flight, the WebSockets, and the proxied TCP and UDP connections.
	Connections int `json:"connections"`
	// IdleConnections counts the proxy's idle keepalive connections. They must end before the cluster does: if another cluster takes
	// over its pod addresses, the proxy would reuse a dead connection, and a POST would fail.
	IdleConnections int `json:"idleConnections"`
	// KernelConnections counts the connections and UDP flows that the kernel forwards.
	KernelConnections uint64 `json:"kernelConnections"`
	// KernelServices are the objects that have such connections, for example "dns/resolver (udp)".
	KernelServices []string `json:"kernelServices,omitempty"`
	// LastRequest is how many seconds ago a request went to the cluster. LastSession is the same for requests of sticky sessions.
	LastRequest *float64 `json:"lastRequestSeconds,omitempty"`
	LastSession *float64 `json:"lastSessionSeconds,omitempty"`
	// Error says why the figures are not known.
	Error string `json:"error,omitempty"`
}

type drainInput struct {
	Name               string `path:"name" doc:"The name of the cluster."`
	SessionIdleSeconds int    `query:"sessionIdleSeconds" doc:"Sticky sessions count until they have been idle for this long."`
}

func (m *Manager) drainOperation() api.Operation {
	return api.Read("getClusterDrain", "GET /clusters/{name}/drain",
		"The requests, connections and sessions that each host still has open to a cluster. "+
			"Idle keepalive connections count as busy until a second after the first call.", m.drainStatus)
}

func (m *Manager) drainStatus(ctx context.Context, in drainInput) (Drain, error) {
	if !isListed(m.state.Load().clusters, in.Name) {
		return Drain{}, api.Errorf(http.StatusNotFound, "there is no cluster %q: `headgate clusters` lists them", in.Name)
	}
	// Fail at once if waiting is pointless: the cluster still gets new traffic, or no other cluster can serve one of its Services.
	if applied, cluster := m.servedCluster(in.Name); cluster != nil {
		if why := cmp.Or(whyNeverDrains(applied.Result, cluster), whyStillNeeded(applied, cluster)); why != "" {
			return Drain{}, api.Errorf(http.StatusConflict, "%s", why)
		}
	}
	hosts := append([]HostDrain{m.localDrainStatus(ctx, in.Name)}, m.drainStatusOfOtherHosts(ctx, in.Name)...)
	return summarizeDrain(in.Name, hosts, time.Duration(in.SessionIdleSeconds)*time.Second), nil
}

func (m *Manager) servedCluster(name string) (*component.Sync, *snapshot.Cluster) {
	if applied := m.lastSync.Load(); applied != nil {
		for _, c := range applied.Objects.Clusters {
			if c.Name == name {
				return applied, c
			}
		}
	}
	return nil, nil
}

func whyNeverDrains(r *compose.Result, c *snapshot.Cluster) string {
	if c.Share.Weight > 0 {
		return fmt.Sprintf("cluster %s still has a share of the traffic: run `headgate clusters shift %[1]s=0` first", c.Name)
	}
	for _, namespace := range slices.Sorted(maps.Keys(c.NamespaceShares)) {
		if c.NamespaceShares[namespace].Weight > 0 {
			return fmt.Sprintf("cluster %s still has a share of namespace %s: run `headgate clusters shift %[1]s=0` first", c.Name, namespace)
		}
	}
	if !c.Home {
		return ""
	}
	// The home cluster, which defines the routes, keeps the traffic of all Services that are not spread over several clusters.
	homeOnly := homeOnlyServices(r)
	if len(homeOnly) == 0 {
		return ""
	}
	return fmt.Sprintf("only the primary cluster %s serves %s: choose another one with `headgate clusters home` first",
		c.Name, firstFew(homeOnly))
}

func homeOnlyServices(r *compose.Result) []string {
	names := map[string]bool{}
	for b := range r.Backends.All() {
		isInHome := b.Cluster == ""
		if !isInHome || len(b.Endpoints) == 0 {
			continue
		}
		if isSpread := r.Model.UpstreamNamed(b.Upstream).Clusters != nil; !isSpread {
			names[b.Service.String()] = true
		}
	}
	return slices.Sorted(maps.Keys(names))
}

// A Service that no other cluster can serve may have no requests right now, but would fail once this cluster is shut down.
func whyStillNeeded(applied *component.Sync, c *snapshot.Cluster) string {
	others := slices.DeleteFunc(slices.Clone(applied.Objects.Clusters), func(other *snapshot.Cluster) bool { return other == c })
	if lost := newCoverage(applied).servicesBrokenBy(others); len(lost) > 0 {
		return fmt.Sprintf("cluster %s is the only one that can serve %s: deploy them in another cluster first", c.Name, firstFew(lost))
	}
	return ""
}

func (m *Manager) drainHandler() http.Handler {
	return group.Handler(func(ctx context.Context, in group.Message[string]) group.Message[HostDrain] {
		return group.Message[HostDrain]{Head: m.localDrainStatus(ctx, in.Head)}
	})
}

func (m *Manager) drainStatusOfOtherHosts(ctx context.Context, cluster string) []HostDrain {
	byName := m.silentHosts(ctx)
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	// m.channel only provides the list of hosts.
	askForDrain := group.NewCall[HostDrain](m.host.Channel(drainTopic), cluster)
	results, err := group.CallAll(ctx, m.channel, askForDrain)
	if err != nil {
		results = []group.Result[HostDrain]{{Host: wholeGroup, Err: err}}
	}
	for _, result := range results {
		if result.Err != nil {
			byName[result.Host] = HostDrain{Name: result.Host, Error: "it cannot be asked: " + result.Err.Error()}
		} else {
			byName[result.Host] = result.Response
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b HostDrain) int { return strings.Compare(a.Name, b.Name) })
}

// Hosts that send no heartbeats may still serve clients behind a network partition.
func (m *Manager) silentHosts(ctx context.Context) map[string]HostDrain {
	silent := map[string]HostDrain{}
	if !m.host.InGroup() {
		return silent
	}
	status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(m.host.Config))
	if err != nil {
		return map[string]HostDrain{wholeGroup: {Name: wholeGroup, Error: err.Error()}}
	}
	for _, member := range status.Members {
		if name := string(member.Host); !member.Alive && name != m.host.Name {
			silent[name] = HostDrain{Name: name, Error: "it cannot be asked, because it is down or cut off: see `headgate vip`"}
		}
	}
	return silent
}

func summarizeDrain(cluster string, hosts []HostDrain, sessionIdle time.Duration) Drain {
	d := Drain{Cluster: cluster, Drained: true}
	happenedWithin := func(ageSeconds *float64, limit time.Duration) bool {
		return ageSeconds != nil && *ageSeconds < limit.Seconds()
	}
	for _, h := range hosts {
		if h.Error != "" {
			h.Left = append(h.Left, h.Error)
		}
		if h.Connections > 0 {
			h.Left = append(h.Left, fmt.Sprintf("open requests and connections: %d", h.Connections))
		}
		if h.KernelConnections > 0 {
			h.Left = append(h.Left, fmt.Sprintf("connections in the kernel: %d, to %s", h.KernelConnections, firstFew(h.KernelServices)))
		}
		if happenedWithin(h.LastSession, sessionIdle) {
			h.Left = append(h.Left, fmt.Sprintf("requests of sticky sessions in the last %s", sessionIdle))
		} else if happenedWithin(h.LastRequest, recentRequestWindow) {
			h.Left = append(h.Left, fmt.Sprintf("requests in the last %s", recentRequestWindow))
		}
		if h.IdleConnections > 0 && len(h.Left) == 0 { // mention idle connections only when nothing else is left
			h.Left = append(h.Left, "idle keepalive connections, which end after upstreamKeepAlive.timeout")
		}
		d.Drained = d.Drained && len(h.Left) == 0
		d.Hosts = append(d.Hosts, h)
	}
	return d
}
