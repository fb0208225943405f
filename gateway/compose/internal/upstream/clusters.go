package upstream

import (
	"cmp"
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file builds an upstream from several clusters. The "home" cluster defines the routes, and the others only contribute endpoints
// (peers). Each cluster gets its own upstreamBuild, called a part, which works as it would for a single cluster. The parts are then
// merged. For example, if the clusters old and new have the weights 90 and 10, the upstream of shop/web lists the pods of both, and
// the proxy sends a tenth of the requests to the pods in new.

const clustersAnnotation = snapshot.ServicePrefix + "clusters"

// coveringClusters returns the clusters that may serve the Service's namespace, sorted by name.
func (u *upstreamBuild) coveringClusters() []*snapshot.Cluster {
	var covering []*snapshot.Cluster
	for _, c := range u.Inputs.LastSnapshot.Clusters {
		if c.Covers(u.service.Namespace) {
			covering = append(covering, c)
		}
	}
	slices.SortFunc(covering, func(a, b *snapshot.Cluster) int { return cmp.Compare(a.Name, b.Name) })
	return covering
}

// whyHomeOnly explains why only the home cluster may serve the upstream, or returns "".
func (u *upstreamBuild) whyHomeOnly() string {
	// Read the raw annotation, so that a typo in it, or in another annotation, does not undo an opt-out.
	written, annotated := u.service.Annotations[clustersAnnotation]
	serviceOptsOut := annotated && written != string(claim.AllClusters)
	serviceOptsIn := annotated && written == string(claim.AllClusters)
	switch {
	case serviceOptsOut || u.balancing.clusters == claim.HomeCluster:
		return "it has the annotation " + clustersAnnotation + ": home"
	case serviceOptsIn || u.balancing.clusters == claim.AllClusters:
		return ""
	// Find out whether a filter, such as external authentication, calls the Service. Check both the Service that has the endpoints and
	// the one that routes name. They differ if the latter is an ExternalName.
	case u.callerCountByService[u.service.Key] > 0 || u.callerCountByService[u.upstreams[u.id].ref.Service] > 0:
		return "the gateway itself calls it, for example to authenticate clients"
	case u.usesClusterIP():
		return "it is reached through its ClusterIP"
	}
	return ""
}

// addPeersOfClusters merges the peers of all given clusters, and records each cluster's share of the traffic.
func (u *upstreamBuild) addPeersOfClusters(covering []*snapshot.Cluster) {
	if why := u.whyHomeOnly(); why != "" {
		u.addHomePeersOnly(covering, why)
		return
	}
	objects := u.Inputs.LastSnapshot
	// Sticky sessions from before there were several clusters belong to the first one. Clients in TestNetworks may pick a cluster by header.
	clusters := &model.Clusters{First: objects.Clusters[0].Name, TestNetworks: objects.ClusterTestNetworks}
	parts := make([]*upstreamBuild, len(covering))
	for i, c := range covering {
		share := c.ShareIn(u.service.Namespace)
		clusters.Shares = append(clusters.Shares, model.ClusterShare{Name: c.Name, Weight: share.Weight, Standby: share.Standby})
		parts[i] = u.buildPart(c)
		u.joinPart(parts[i], uint8(i), share) // there are at most eight clusters
	}
	// Two clusters may list the same external server. When duplicates are removed later, the first one is kept, so put the peers of the
	// cluster with the higher weight first.
	slices.SortStableFunc(u.peers, func(a, b model.Peer) int {
		return cmp.Compare(precedence(clusters.Shares[b.Cluster]), precedence(clusters.Shares[a.Cluster]))
	})
	u.balancing.upstream.Clusters = clusters
	// A sticky cookie identifies its cluster by a keyed hash, so it needs a key.
	if cookie := u.balancing.upstream.Cookie; cookie != nil && cookie.Key == "" {
		keyed := *cookie
		keyed.Key = cookieKey(&u.service.Meta)
		u.balancing.upstream.Cookie = &keyed
	}
	u.balancing.upstream.Check = commonCheck(parts)
}

// precedence ranks clusters by weight. A standby cluster ranks above weight 0, and below any positive weight.
// Doubling the weights makes room for it: weight 0 gives 0, standby 1, and weight 1 gives 2.
func precedence(share model.ClusterShare) int {
	if share.Standby {
		return 1
	}
	return 2 * int(share.Weight)
}

// addHomePeersOnly sends no traffic to the other clusters. It still has their pods probed, because one of them may become the home.
func (u *upstreamBuild) addHomePeersOnly(covering []*snapshot.Cluster, why string) {
	for _, c := range covering {
		if !c.Home {
			// The prober gets its targets from u.backends, and the proxy from u.peers.
			u.backends = append(u.backends, u.buildPart(c).backends...)
		}
	}
	u.addHomePeers()
	for _, b := range u.backends {
		b.HomeOnlyReason = why
	}
}

// buildPart collects the peers of the Service with the same name in one cluster.
func (u *upstreamBuild) buildPart(c *snapshot.Cluster) *upstreamBuild {
	part := &upstreamBuild{Stage: u.Stage, cluster: u.cluster, ref: u.ref, id: u.id, balancing: u.balancing}
	if !c.Home {
		part.cluster = u.otherClusters[c.Name]
	}
	part.service = part.cluster.services[u.ref.Service]
	if part.service != nil && part.service.Type != snapshot.ServiceExternalName {
		part.addEndpointSlices()
	}
	return part
}

// joinPart adds the peers of one cluster to the upstream. index is the cluster's position in the list of shares.
func (u *upstreamBuild) joinPart(part *upstreamBuild, index uint8, share snapshot.Share) {
	u.backends = append(u.backends, part.backends...)
	// Merge the tables that map NodePorts to pods and back.
	for nodePort, pod := range part.onlyPodByNodePort {
		collection.Store(&u.onlyPodByNodePort, nodePort, pod)
	}
	for pod, nodePort := range part.nodePortByUDPPod {
		collection.Store(&u.nodePortByUDPPod, pod, nodePort)
	}
	u.hasExternalPeers = u.hasExternalPeers || part.hasExternalPeers
	for _, p := range part.peers {
		p.Cluster = index
		p.Down = part.unreachable
		u.addPeer(p)
	}
	// Report no problems for a cluster without traffic, which may be only partly deployed. `headgate clusters` shows what it lacks.
	if !share.InUse() {
		return
	}
	// Reconnect is the time after which the proxy abandons a slow connection attempt, or 0 if it never does.
	u.balancing.upstream.Reconnect = max(u.balancing.upstream.Reconnect, part.balancing.upstream.Reconnect)
	for _, p := range part.problems {
		// Events are written only in the home cluster, whose qualifier is "". Report the problems of other clusters on the home's Service.
		if name := part.cluster.qualifier; name != "" {
			homeService := problem.ObjectOf("Service", &u.service.Meta)
			p = problem.New(homeService, "", p.Reason, "in cluster "+name+": "+p.Message).AsWarning()
		}
		u.problems = append(u.problems, p)
	}
}

// commonCheck returns the health check that all clusters with peers share. It returns nil if they differ, for example in their
// healthCheckNodePort.
func commonCheck(parts []*upstreamBuild) *model.HealthCheck {
	var checks []*model.HealthCheck
	for _, part := range parts {
		if len(part.peers) > 0 {
			checks = append(checks, part.balancing.upstream.Check)
		}
	}
	checks = slices.CompactFunc(checks, func(a, b *model.HealthCheck) bool { return reflect.DeepEqual(a, b) })
	if len(checks) == 1 {
		return checks[0]
	}
	return nil
}

// ShiftedFromHome reports whether another cluster can get traffic of an upstream, or the home cannot.
func (st *Stage) ShiftedFromHome(id model.UpstreamID) bool {
	out := st.upstreams[id]
	if out == nil || out.upstream.Clusters == nil {
		return false
	}
	for i, share := range out.upstream.Clusters.Shares {
		_, isOtherCluster := st.otherClusters[share.Name]
		hasPeers := slices.ContainsFunc(out.upstream.Peers, func(p model.Peer) bool { return int(p.Cluster) == i })
		inUse := precedence(share) > 0
		otherGetsTraffic := isOtherCluster && inUse && hasPeers
		homeGetsNoTraffic := !isOtherCluster && !inUse
		if otherGetsTraffic || homeGetsNoTraffic {
			return true
		}
	}
	return false
}
