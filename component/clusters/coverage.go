package clusters

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"headgate/component"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// coverage works out which Kubernetes cluster can serve which Service, from the configuration that the proxy currently runs. An
// upstream is one port of a Service, and a backend is the part of an upstream that lies in one cluster.
type coverage struct {
	lastSync *component.Sync
	// backends holds each upstream's backends by cluster. The inner key is the cluster's Qualifier.
	backends map[model.UpstreamID]map[string]*reach.Backend
	// servicePorts lists the upstreams in sorted order. Each is represented by its first backend, from which only the fields that are the same
	// in all clusters are read, such as the Service and the port.
	servicePorts []*reach.Backend
}

func newCoverage(lastSync *component.Sync) coverage {
	c := coverage{lastSync: lastSync, backends: map[model.UpstreamID]map[string]*reach.Backend{}}
	for b := range lastSync.Result.Backends.All() {
		if c.backends[b.Upstream] == nil {
			c.backends[b.Upstream] = map[string]*reach.Backend{}
			c.servicePorts = append(c.servicePorts, b)
		}
		c.backends[b.Upstream][b.Cluster] = b
	}
	return c
}

func (c coverage) whyCannotServe(cluster *snapshot.Cluster, servicePort *reach.Backend) string {
	backend := c.backends[servicePort.Upstream][cluster.Qualifier()]
	if backend == nil {
		return fmt.Sprintf("no such Service with port %d is known", servicePort.Port)
	}
	if !slices.ContainsFunc(backend.Endpoints, func(e reach.Endpoint) bool { return !e.Draining }) {
		return "no ready endpoint"
	}
	why := "its pods cannot be reached; see `headgate reach`"
	if backend.NeedsCompanion && !backend.UsesCompanion {
		why = "its pods cannot be reached without a NodePort; give it one, or use reach.companions"
	}
	upstream := c.lastSync.Result.Model.UpstreamNamed(backend.Upstream)
	for _, peer := range c.lastSync.Result.Reachability.Choose(backend).Peers {
		switch {
		case peer.Draining, peer.State == reach.Down:
		case peer.State == reach.Pending:
			why = "its pods are being probed"
		case failsHealthCheck(upstream, peer.Address):
			why = "its endpoints fail their health check"
		default:
			return ""
		}
	}
	return why
}

func failsHealthCheck(u *model.Upstream, address netip.AddrPort) bool {
	at, found := slices.BinarySearchFunc(u.Peers, address, func(p model.Peer, a netip.AddrPort) int { return p.Address.Compare(a) })
	return found && u.Peers[at].Down
}

func (c coverage) describe(cluster *snapshot.Cluster, details *Details) {
	missing := map[snapshot.Key]Missing{}
	services := map[snapshot.Key]bool{}
	pods := map[netip.Addr]bool{}
	for _, servicePort := range c.servicePorts {
		key := servicePort.Service
		services[key] = true
		switch {
		case !cluster.Covers(key.Namespace):
			missing[key] = Missing{Service: key.String(), HomeOnly: true,
				Why: "the cluster's entry in headgate.yaml does not list the namespace"}
		case !cluster.Home && servicePort.HomeOnlyReason != "":
			missing[key] = Missing{Service: key.String(), Why: servicePort.HomeOnlyReason, HomeOnly: true}
		default:
			if why := c.whyCannotServe(cluster, servicePort); why != "" {
				missing[key] = Missing{Service: key.String(), Why: why}
			} else {
				addReadyPods(pods, c.backends[servicePort.Upstream][cluster.Qualifier()])
			}
		}
	}
	details.Services = len(services) - len(missing)
	details.Endpoints = len(pods)
	details.Overlaps = c.lastSync.Result.Reachability.PodNetworks[cluster.Qualifier()].Overlaps
	for _, key := range slices.SortedFunc(maps.Keys(missing), snapshot.Key.Compare) {
		details.Missing = append(details.Missing, missing[key])
	}
}

func addReadyPods(pods map[netip.Addr]bool, b *reach.Backend) {
	for _, e := range b.Endpoints {
		if !e.Draining {
			pods[e.Address.Addr()] = true
		}
	}
}

func (c coverage) servicesBrokenBy(proposed []*snapshot.Cluster) []string {
	var lost []string
	for _, servicePort := range c.servicePorts {
		if c.lastSync.Result.Model.UpstreamNamed(servicePort.Upstream).Clusters == nil {
			continue // only the home cluster serves this upstream, whatever the shares are
		}
		if c.outageReason(c.lastSync.Objects.Clusters, servicePort) != "" {
			continue // the upstream is down already
		}
		if why := c.outageReason(proposed, servicePort); why != "" {
			lost = append(lost, fmt.Sprintf("%s (%s)", servicePort.Service, why))
		}
	}
	return slices.Compact(lost)
}

func (c coverage) outageReason(clusters []*snapshot.Cluster, servicePort *reach.Backend) string {
	why := "none of the clusters that get traffic lists its namespace"
	for _, cluster := range clusters {
		if namespace := servicePort.Service.Namespace; !cluster.Covers(namespace) || !cluster.ShareIn(namespace).InUse() {
			continue
		}
		reason := c.whyCannotServe(cluster, servicePort)
		if reason == "" {
			return ""
		}
		why = cluster.Name + ": " + reason
	}
	return why
}
