package overview

import (
	"cmp"
	"net/netip"
	"slices"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/internal/health"
	"headgate/sync/telemetry/traffic"
	"headgate/vip/speaker"
)

const (
	maxVIPs       = 50 // the number of VIPs that the overview lists; it only counts the rest
	drainedReason = "it takes VIPs only if no other host can"
)

// Facts is the input from which Of builds the Overview for the dashboard and `headgate top`.
type Facts struct {
	// Host is the name of this host. It is used if the VIP process reports no name.
	Host string
	// Status has the conditions that `headgate status` shows, including those about the routes of other hosts.
	Status  admin.Status
	Group   Group
	Traffic traffic.Traffic
	// Upstreams are the backends in the current routing model. The field is nil until the daemon has built a model.
	Upstreams []*model.Upstream
	// Leases record which Gateway or Service holds each address of the address pools.
	Leases []ipam.Lease
	// WholeGroup is the combined traffic of all hosts, and GroupTraffic the part of it that was asked for. Both may be nil.
	WholeGroup, GroupTraffic *traffic.GroupTraffic
	// Reports has what the other hosts say about themselves, by name.
	Reports map[string]health.HostReport
	Queues  []traffic.Queue
	// OpenConnections is set while this host is drained, if they can be counted.
	OpenConnections *int
}

// Group is the state of the hosts that share virtual IP addresses (VIPs), as reported by this host's VIP process. It is empty on a
// host without VIPs.
type Group struct {
	vipclient.Status
	// Err is set if VIPs are configured but the VIP process does not respond.
	Err error
}

// Of builds the overview.
func Of(f Facts) Overview {
	status := f.Status
	allVIPs := f.Group.VIPs
	shownVIPs := allVIPs[:min(len(allVIPs), maxVIPs)]
	result := Overview{
		Time:         status.Time,
		Host:         cmp.Or(string(f.Group.Host), f.Host),
		Version:      status.Version,
		Started:      status.Started,
		Source:       status.Source,
		Clusters:     status.Clusters,
		Revision:     status.Revision.Applied,
		Counts:       status.Counts,
		Resources:    status.Resources,
		Traffic:      f.Traffic,
		GroupTraffic: f.GroupTraffic,
		Queues:       f.Queues,
		VIPs:         f.Group.describeVIPs(shownVIPs),
		MoreVIPs:     len(allVIPs) - len(shownVIPs),
	}
	fillUsedBy(result.VIPs, f.Leases)
	result.Services, result.Pods = f.countBackends()
	conditions := status.AllConditions()
	result.Attention, result.MoreAttention = listAttentionItems(f, conditions)
	result.Verdict = judgeSite(result, f)
	result.Hosts = f.describeHosts(result.Host, conditions)
	return result
}

// CountVIPsOf returns how many VIPs a host serves.
func (g Group) CountVIPsOf(host string) (count int) {
	for i := range g.VIPs {
		if slices.Contains(g.VIPs[i].ServingHosts(), host) {
			count++
		}
	}
	return count
}

// Until the daemon has built a model, the totals come from the state saved on disk.
func (f Facts) countBackends() (services, pods int) {
	if f.Upstreams == nil {
		return f.Status.Counts.Upstreams, f.Status.Counts.Endpoints
	}
	serviceNames := make(map[string]bool, len(f.Upstreams))
	podAddresses := make(map[netip.Addr]bool, f.Status.Counts.Endpoints)
	for _, u := range f.Upstreams {
		if u.ID.IsURL() {
			continue
		}
		serviceNames[u.ID.Service()] = true
		for _, peer := range u.Peers {
			podAddresses[peer.Address.Addr()] = true
		}
	}
	return len(serviceNames), len(podAddresses)
}

func (f Facts) localReason() string {
	degraded := f.Status.Degraded()
	switch g := f.Group; {
	case !f.Status.Proxy.Reachable:
		return "its proxy does not answer"
	case len(g.VIPs) > 0 && !g.Ready:
		// The VIP process considers the proxy unable to serve, and g.Health holds its reason.
		return g.Health
	case g.Draining:
		return drainedReason
	case g.Err != nil:
		return "its VIP process does not answer"
	case len(degraded) > 0:
		return degraded[0]
	case f.Status.Grade.IsFault():
		return f.Status.Grade.Why()
	}
	return ""
}

func memberReason(m speaker.MemberStatus) string {
	switch {
	case !m.Alive:
		return vipclient.WhyDown(m)
	case m.Error != "":
		return m.Error
	case m.Leaving:
		return "it is stopping"
	case !m.Ready:
		return "its proxy cannot serve"
	case m.Draining:
		return drainedReason
	case m.Grade.Grade.Level() > 0:
		return m.Grade.Why()
	}
	return ""
}
