package upstream

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// upstreamOutput is one upstream of the model and its dependencies. Peers are usually pod endpoints, but can also be NodePorts, a cluster
// IP or external servers. An upstream can also stand for the host of a URL that the gateway calls, such as an auth-url.
type upstreamOutput struct {
	ref            Ref
	overrides      *claim.Balancing // the route's own balancing settings, if they differ from the Service's
	referenceCount int              // the number of virtual hosts that send requests to it
	upstream       *model.Upstream
	// backends has one element for each cluster, which lists the upstream's pods there. Unlike the peers, they do not go to the proxy. The
	// daemon probes them, to find out how they can be reached.
	backends         []*reach.Backend
	dnsNames         []string
	external         externalTarget
	followedServices []snapshot.Key // the Services to which ExternalName Services have led, whether or not they exist
	requestedPeers   int            // the number of peers before the quota is applied
}

func (r Ref) isForURL() bool { return r.Variant == model.URLVariant }

func (st *Stage) rebuildDirty() {
	maps.Copy(st.Inputs.DirtyEndpoints, st.Inputs.DirtyServices)
	for key := range st.Inputs.DirtyEndpoints {
		st.upstreamsOfService.Each(key, func(id model.UpstreamID) { st.dirtyUpstreams[id] = struct{}{} })
	}
	for name := range st.Inputs.DirtyDNSNames {
		st.upstreamsOfDNSName.Each(name, func(id model.UpstreamID) { st.dirtyUpstreams[id] = struct{}{} })
	}
	for id := range st.dirtyUpstreams {
		stored := st.upstreams[id]
		st.removeDependencies(id, stored)
		if stored.referenceCount == 0 {
			st.dropUpstream(id, stored)
		} else {
			st.buildUpstream(id, stored)
		}
	}
	collection.Reset(&st.dirtyUpstreams)
	collection.Reset(&st.Inputs.DirtyServices)
	collection.Reset(&st.Inputs.DirtyEndpoints)
	collection.Reset(&st.Inputs.DirtyDNSNames)
}

func (st *Stage) removeDependencies(id model.UpstreamID, stored *upstreamOutput) {
	for _, name := range stored.dnsNames {
		st.upstreamsOfDNSName.Remove(name, id)
	}
	for _, key := range stored.followedServices {
		if key != stored.ref.Service { // The dependency on its own Service lasts as long as the upstream.
			st.upstreamsOfService.Remove(key, id)
		}
	}
}

func (st *Stage) dropUpstream(id model.UpstreamID, stored *upstreamOutput) {
	st.peerQuota.setDemand(stored, 0)
	delete(st.upstreams, id)
	st.upstreamsOfService.Remove(stored.ref.Service, id)
	st.AllProblems.Replace("upstream", string(id), nil)
	st.changedUpstreams[id.SortKey()] = nil
	st.replaceBackends(stored, nil)
}

func (st *Stage) buildUpstream(id model.UpstreamID, stored *upstreamOutput) {
	u := &upstreamBuild{Stage: st, cluster: st.homeIndex(), service: st.serviceOf(stored.ref), ref: stored.ref, id: id}
	u.previousExternal = stored.external
	u.followAliases()
	// Later overrides win, so the route's own settings come after those of the ExternalName Services.
	overrides := slices.Concat(u.aliasSettings, []*claim.Balancing{stored.overrides})
	u.balancing = st.balancingOf(u.service, overrides...)
	u.collectPeers()
	built := u.balancing.template
	built.ID = id
	built.Peers = u.sortedPeers()
	built.Pods = u.onlyPodByNodePort
	built.NodePorts = u.nodePortByUDPPod
	built.Listed = u.sortedListed()
	built.Reserve = u.viaClusterIP
	built.Outside = u.hasExternalPeers
	st.peerQuota.setDemand(stored, len(built.Peers))
	u.limitPeers(&built)
	u.markUnhealthy(&built)
	if stored.upstream == nil || !reflect.DeepEqual(stored.upstream, &built) {
		stored.upstream = &built
		st.changedUpstreams[id.SortKey()] = &built
	}
	st.replaceBackends(stored, u.backends)
	stored.dnsNames = u.dnsNames
	stored.external = u.external
	stored.followedServices = u.followedServices
	for _, name := range stored.dnsNames {
		st.upstreamsOfDNSName.Add(name, id)
	}
	for _, key := range stored.followedServices {
		st.upstreamsOfService.Add(key, id)
	}
	if !stored.ref.isForURL() { // Problems of a URL are reported on the objects that contain it.
		st.AllProblems.Replace("upstream", string(id), u.problems)
	}
}

func (st *Stage) replaceBackends(stored *upstreamOutput, next []*reach.Backend) {
	// Give each unchanged backend its old pointer. The next loop can then recognize a new or changed backend by its pointer.
	for _, old := range stored.backends {
		if at := slices.IndexFunc(next, old.Equal); at >= 0 {
			next[at] = old
		} else {
			st.changedBackends[old.SortKey()] = nil // a deletion, unless the next loop stores a new version
		}
	}
	for _, b := range next {
		if !slices.Contains(stored.backends, b) {
			st.changedBackends[b.SortKey()] = b
		}
	}
	stored.backends = next
}

type upstreamBuild struct {
	*Stage
	cluster          clusterIndex
	service          *snapshot.Service // nil if the Service is gone or may not be used
	ref              Ref
	balancing        balancing
	id               model.UpstreamID
	endpoints        []reach.Endpoint // the usable endpoints from the EndpointSlices
	backends         []*reach.Backend
	peers            []model.Peer // an address may occur more than once
	viaClusterIP     bool         // traffic goes to the cluster IP, and the endpoints are only a fallback
	hasExternalPeers bool         // some peers may be outside the cluster
	dnsNames         []string
	external         externalTarget
	previousExternal externalTarget
	followedServices []snapshot.Key
	aliasSettings    []*claim.Balancing // annotations of the ExternalName Services ("aliases") that led here, the last alias first
	problems         []problem.Problem
	// unreachable is set if the probes of all peers fail.
	unreachable       bool
	onlyPodByNodePort map[netip.AddrPort]netip.AddrPort // NodePort peer -> the only pod behind it, for sticky sessions
	listed            []netip.AddrPort                  // as in model.Upstream, but not sorted yet
	listedNodes       []string                          // the nodes of all endpoints, whatever their conditions
	nodePortByUDPPod  map[netip.AddrPort]netip.AddrPort // directly reached UDP pod -> the NodePort on its node
}

func (u *upstreamBuild) collectPeers() {
	if u.service == nil {
		return
	}
	if u.ref.Service == u.Options.Dashboard.Service && !u.ref.isForURL() {
		u.addDashboardPeer()
		return
	}
	if u.service.Type == snapshot.ServiceExternalName {
		u.addExternalNamePeers()
		return
	}
	if clusters := u.clustersServingNamespace(); len(clusters) > 1 {
		u.addPeersOfClusters(clusters)
		return
	}
	u.addHomePeers()
}

func (u *upstreamBuild) addHomePeers() {
	// If two clusters have overlapping pod networks, they probably also have the same cluster IPs. Traffic to a cluster IP might then arrive
	// in the wrong cluster, so only the endpoints are used.
	const homeCluster = ""
	overlapsOtherCluster := u.Reachability.PodNetworks[homeCluster].Overlaps != ""
	if u.usesClusterIP() && !overlapsOtherCluster {
		u.addClusterIP()
	}
	u.addEndpointSlices()
}

// usesClusterIP reports whether traffic goes to the cluster IP. Two settings ask for that: ingress-nginx's "service-upstream", which
// applies only to HTTP, and "headgate.io/reach: service", which also applies to TCP and UDP streams.
func (u *upstreamBuild) usesClusterIP() bool {
	if u.ref.isStream() && u.balancing.reachMode != model.ReachService {
		return false
	}
	return u.balancing.useClusterIP
}

// The endpoints remain as a fallback for a cluster IP that does not respond, which is common on a host that is not a node. Without a usable
// cluster IP, only the endpoints are used, as in ingress-nginx.
func (u *upstreamBuild) addClusterIP() {
	setting := "service-upstream"
	if u.balancing.reachMode == model.ReachService {
		setting = "the mode service"
	}
	at := slices.IndexFunc(u.service.ClusterIPs, u.ref.acceptsFamily)
	if at < 0 {
		u.problems = append(u.problems, problem.Problem{
			Object: problem.ObjectOf("Service", &u.service.Meta), Field: "spec.clusterIP", Reason: problem.UnusedAnnotation, Warning: true,
			Message: setting + " asks for the address of the Service, and it has none; its endpoints are used; " +
				"take " + setting + " back, or give the Service an address",
		})
		return
	}
	address := u.service.ClusterIPs[at] // A dual-stack Service has one cluster IP for each IP family (KEP-563), and one is enough.
	if why := u.DeniedAddresses.WhyEndpointRefused(netip.AddrPortFrom(address, u.ref.Port)); why != reach.Allowed {
		refused := Refusals{address: why}
		u.problems = append(u.problems, problem.Problem{
			Object: problem.ObjectOf("Service", &u.service.Meta), Field: "spec.clusterIP", Reason: problem.AddressRefused, Warning: true,
			Message: setting + " asks for the address of the Service: " + refused.Message() + "; its endpoints are used",
		})
		return
	}
	u.addPeer(model.Peer{Address: netip.AddrPortFrom(address.Unmap(), u.ref.Port), Weight: 1})
	u.viaClusterIP = true
}

// The ports of EndpointSlices are matched by name (KEP-752).
func (u *upstreamBuild) addEndpointSlices() {
	port := servicePort(u.service, u.ref.Port, u.ref.protocol())
	if port == nil {
		return
	}
	for _, slice := range u.endpointSlices() {
		targetPort, ok := slicePort(slice, port)
		if !ok {
			continue
		}
		u.hasExternalPeers = u.hasExternalPeers || slice.ManagedExternally // A hand-written slice can list any address.
		refused := Refusals{}
		u.endpoints = slices.Grow(u.endpoints, len(slice.Endpoints))
		for i := range slice.Endpoints {
			u.addEndpoint(slice, &slice.Endpoints[i], targetPort, refused)
			u.listEndpoint(&slice.Endpoints[i], targetPort)
		}
		if message := refused.Message(); message != "" {
			u.problems = append(u.problems, problem.Problem{
				Object: problem.ObjectOf("EndpointSlice", &slice.Meta), Field: "endpoints", Reason: problem.AddressRefused, Message: message,
				Effect: problem.LeftOut,
			})
		}
		hasSeveralAddresses := func(e snapshot.Endpoint) bool { return len(e.Addresses) > 1 }
		if at := slices.IndexFunc(slice.Endpoints, hasSeveralAddresses); at >= 0 {
			u.problems = append(u.problems, problem.Problem{
				Object: problem.ObjectOf("EndpointSlice", &slice.Meta), Field: "endpoints", Reason: problem.UnusedAddress, Warning: true,
				Message: fmt.Sprintf("of the addresses of one endpoint only the first is used, such as %s and not %s; "+
					"write an endpoint for each address",
					slice.Endpoints[at].Addresses[0], slice.Endpoints[at].Addresses[1]),
			})
		}
	}
	u.choosePeers(port)
}

// The administrator can create a Service and its slices directly on the edge hosts, with `headgate apply`. The slices from the cluster are
// then ignored, so that tenants cannot add endpoints to that Service.
func (u *upstreamBuild) endpointSlices() []*snapshot.EndpointSlice {
	all := u.cluster.slicesByService[u.ref.Service]
	if !u.ref.isAppliedService() {
		return all
	}
	hasAppliedSlice := slices.ContainsFunc(u.Inputs.EndpointSlices[u.ref.Service], (*snapshot.EndpointSlice).Applied)
	if !hasAppliedSlice {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(slice *snapshot.EndpointSlice) bool { return !slice.Applied() })
}

// As discovery/v1 specifies, only an endpoint's first address counts.
func (u *upstreamBuild) addEndpoint(slice *snapshot.EndpointSlice, e *snapshot.Endpoint, port uint16, refused Refusals) {
	// TCP and UDP streams also honor publishNotReadyAddresses.
	ignoreReadiness := u.service.PublishNotReady && u.ref.isStream() && !e.Terminating
	ready := e.Ready || ignoreReadiness
	draining := !ready && e.Serving && e.Terminating
	if !ready && !draining {
		return
	}
	if len(e.Addresses) == 0 || !u.ref.acceptsFamily(e.Addresses[0]) {
		return
	}
	address := e.Addresses[0]
	why := u.DeniedAddresses.WhyEndpointRefused(netip.AddrPortFrom(address, port))
	// Only the administrator may forward to the API server, by creating both the Service and the slice with `headgate apply`.
	if why == reach.APIServer && u.ref.isAppliedService() && slice.Applied() {
		why = reach.Allowed
	}
	if why != reach.Allowed {
		refused[address] = why
		return
	}
	u.endpoints = append(u.endpoints, reach.Endpoint{
		Address: netip.AddrPortFrom(address.Unmap(), port), Pod: e.Pod, Draining: draining,
		Node: snapshot.QualifiedNode(u.cluster.qualifier, e.Node), // unique among all clusters, such as "green/worker-1"
		// Kubernetes discovers no pods for a Service without a selector, so its slices count as hand-written whatever their labels say.
		ManuallyWritten: slice.ManagedExternally || !u.service.HasSelector,
	})
}

// Refusals collects the addresses that must not get traffic, such as the API server's, with the reason for each.
type Refusals map[netip.Addr]reach.Reason

func (r Refusals) Message() string {
	const maxListed = 3
	var shown []string
	for _, a := range slices.SortedFunc(maps.Keys(r), netip.Addr.Compare) {
		if len(shown) == maxListed {
			shown = append(shown, fmt.Sprintf("and %d more", len(r)-maxListed))
			break
		}
		shown = append(shown, fmt.Sprintf("%s (%s)", a, r[a]))
	}
	if len(shown) == 0 {
		return ""
	}
	return fmt.Sprintf("no requests are sent to %s; write addresses of pods, or have the administrator allow them with upstreams.allow",
		strings.Join(shown, ", "))
}

func (u *upstreamBuild) addDashboardPeer() {
	if address := u.Options.Dashboard.Address; address.IsValid() {
		u.addPeer(model.Peer{Address: address, Weight: 1})
	}
}

func (st *Stage) serviceOf(ref Ref) *snapshot.Service {
	if !ref.isForURL() {
		return st.Inputs.Services[ref.Service]
	}
	name := ref.Service.Name
	return &snapshot.Service{Key: core.KeyOfName(name), Type: snapshot.ServiceExternalName, ExternalName: name}
}
