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

const clustersAnnotation = snapshot.ServicePrefix + "clusters"

func (u *upstreamBuild) clustersServingNamespace() []*snapshot.Cluster {
	var servingClusters []*snapshot.Cluster
	for _, c := range u.Inputs.LastSnapshot.Clusters {
		if c.Covers(u.service.Namespace) {
			servingClusters = append(servingClusters, c)
		}
	}
	slices.SortFunc(servingClusters, func(a, b *snapshot.Cluster) int { return cmp.Compare(a.Name, b.Name) })
	return servingClusters
}

func (u *upstreamBuild) whyHomeOnly() string {
	// The annotation "clusters" chooses between "home" and "all". Its parsed value is not enough here, because a typo in any other annotation
	// makes the parser discard all annotations of the Service. Such a typo must not start sending traffic to other clusters. So also read
	// the annotation's raw text, and treat any value but "all" as "home".
	value, isAnnotated := u.service.Annotations[clustersAnnotation]
	serviceOptsOut := isAnnotated && value != string(claim.AllClusters)
	serviceOptsIn := isAnnotated && value == string(claim.AllClusters)
	mergedScope := u.balancing.clusters // from the parsed annotations of all objects that affect this upstream
	if serviceOptsOut || mergedScope == claim.HomeCluster {
		return "it has the annotation " + clustersAnnotation + ": home"
	}
	if serviceOptsIn || mergedScope == claim.AllClusters {
		return ""
	}
	if u.isCalledByFilters() {
		return "the gateway itself calls it, for example to authenticate clients"
	}
	if u.usesClusterIP() {
		return "it is reached through its ClusterIP"
	}
	return ""
}

func (u *upstreamBuild) isCalledByFilters() bool {
	if u.callerCountByService[u.service.Key] > 0 {
		return true
	}
	// The upstream may have been requested through an alias. For example, if the ExternalName Service "auth" points at the Service "sso",
	// then u.service is "sso", and requestedService is "auth". A filter may call either name.
	requestedService := u.upstreams[u.id].ref.Service
	return u.callerCountByService[requestedService] > 0
}

func (u *upstreamBuild) addPeersOfClusters(servingClusters []*snapshot.Cluster) {
	if why := u.whyHomeOnly(); why != "" {
		u.addHomePeersOnly(servingClusters, why)
		return
	}
	objects := u.Inputs.LastSnapshot
	clusters := &model.Clusters{
		// A sticky session that began while there was only one cluster has a cookie that names no cluster. Such sessions go to First, the cluster
		// that was configured first.
		First:        objects.Clusters[0].Name,
		TestNetworks: objects.ClusterTestNetworks,
	}
	parts := make([]*upstreamBuild, len(servingClusters))
	for i, c := range servingClusters {
		share := c.ShareIn(u.service.Namespace)
		clusters.Shares = append(clusters.Shares, model.ClusterShare{Name: c.Name, Weight: share.Weight, Standby: share.Standby})
		parts[i] = u.buildPart(c)
		u.mergePart(parts[i], uint8(i), share) // The index fits, because there are at most eight clusters.
	}
	// Two clusters may list the same external server. That peer should belong to the cluster that gets the most traffic. A later step keeps
	// only the first peer with each address, so sort the peers by descending precedence of their cluster.
	precedenceOf := func(p model.Peer) int { return precedence(clusters.Shares[p.Cluster]) }
	slices.SortStableFunc(u.peers, func(a, b model.Peer) int { return cmp.Compare(precedenceOf(b), precedenceOf(a)) })
	u.balancing.template.Clusters = clusters
	// A sticky cookie identifies its cluster by a keyed hash. So give the cookie a key if it has none yet.
	if cookie := u.balancing.template.Cookie; cookie != nil && cookie.Key == "" {
		keyed := *cookie
		keyed.Key = cookieKey(&u.service.Meta)
		u.balancing.template.Cookie = &keyed
	}
	u.balancing.template.Check = commonHealthCheck(parts)
}

// precedence ranks a cluster by how much traffic it gets. A standby cluster gets traffic only if the weighted clusters fail, so it must
// rank above the weight 0 and below the weight 1. The weights are doubled to leave the rank 1 free for it.
func precedence(share model.ClusterShare) int {
	if share.Standby {
		return 1
	}
	return 2 * int(share.Weight)
}

// addHomePeersOnly adds only the peers of the home cluster. The daemon still probes the pods of the other clusters, so that it already
// knows how to reach them when the administrator makes another cluster the home cluster.
func (u *upstreamBuild) addHomePeersOnly(servingClusters []*snapshot.Cluster, why string) {
	for _, c := range servingClusters {
		if !c.Home {
			u.backends = append(u.backends, u.buildPart(c).backends...)
		}
	}
	u.addHomePeers()
	for _, b := range u.backends {
		b.HomeOnlyReason = why
	}
}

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

// index is the cluster's position in the list of shares.
func (u *upstreamBuild) mergePart(part *upstreamBuild, index uint8, share snapshot.Share) {
	u.backends = append(u.backends, part.backends...)
	for nodePort, pod := range part.onlyPodByNodePort {
		collection.InitAndPut(&u.onlyPodByNodePort, nodePort, pod)
	}
	for pod, nodePort := range part.nodePortByUDPPod {
		collection.InitAndPut(&u.nodePortByUDPPod, pod, nodePort)
	}
	u.listed = append(u.listed, part.listed...)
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
	// Reconnect is a short connect timeout that some kinds of peers need, and is 0 otherwise. Enable it if any cluster in use needs it.
	u.balancing.template.Reconnect = max(u.balancing.template.Reconnect, part.balancing.template.Reconnect)
	for _, p := range part.problems {
		// Problems become Kubernetes Events, which headgate writes only in the home cluster. So move the problems of another cluster to the
		// Service in the home cluster.
		if name := part.cluster.qualifier; name != "" {
			homeService := problem.ObjectOf("Service", &u.service.Meta)
			p = problem.New(homeService, "", p.Reason, "in cluster "+name+": "+p.Message).AsWarning()
		}
		u.problems = append(u.problems, p)
	}
}

func commonHealthCheck(parts []*upstreamBuild) *model.HealthCheck {
	var checks []*model.HealthCheck
	for _, part := range parts {
		if len(part.peers) > 0 {
			checks = append(checks, part.balancing.template.Check)
		}
	}
	checks = slices.CompactFunc(checks, func(a, b *model.HealthCheck) bool { return reflect.DeepEqual(a, b) })
	if len(checks) == 1 {
		return checks[0]
	}
	return nil
}

func (st *Stage) ShiftedFromHome(id model.UpstreamID) bool {
	out := st.upstreams[id]
	if out == nil || out.upstream.Clusters == nil {
		return false
	}
	for i, share := range out.upstream.Clusters.Shares {
		_, isOtherCluster := st.otherClusters[share.Name]
		hasPeers := slices.ContainsFunc(out.upstream.Peers, func(p model.Peer) bool { return int(p.Cluster) == i })
		inUse := share.Standby || share.Weight > 0
		otherGetsTraffic := isOtherCluster && inUse && hasPeers
		homeGetsNoTraffic := !isOtherCluster && !inUse
		if otherGetsTraffic || homeGetsNoTraffic {
			return true
		}
	}
	return false
}
