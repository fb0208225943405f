package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// upstreamRef names a port of a service and, where an object wants it balanced in another way, that way.
type upstreamRef struct {
	service snapshot.Key
	port    uint16
	policy  string // see policyName and streamRef
	// own is set if the name of a URL may lead to this gateway.
	own bool
}

func (r upstreamRef) id() model.UpstreamID {
	id := r.service.String() + "/" + strconv.Itoa(int(r.port))
	if r.policy != "" {
		id += "#" + r.policy
	}
	if r.own {
		id += "-own"
	}
	return model.UpstreamID(id)
}

func compareUpstreamRefs(a, b upstreamRef) int {
	return cmp.Or(a.service.Compare(b.service), cmp.Compare(a.port, b.port), cmp.Compare(a.policy, b.policy), compareOwn(a, b))
}

func compareOwn(a, b upstreamRef) int {
	if a.own == b.own {
		return 0
	}
	return a.id().Compare(b.id())
}

// upstreamOutput is one upstream of the model, and what it was made from.
type upstreamOutput struct {
	ref      upstreamRef
	over     *claim.Balancing // what the objects say, where ref.policy is set
	users    int              // hosts that send requests to it
	upstream *model.Upstream
	backend  *reach.Backend // nil where the peers are not endpoints
	names    []string       // to be resolved
	followed []snapshot.Key // the Services that ExternalNames have led to, existing or not
	peers    int            // that it asks for
}

// buildUpstreams makes the upstreams again that changed inputs reach, and drops those that no host uses.
func (b *Builder) buildUpstreams() {
	maps.Copy(b.inputs.dirtyEndpoints, b.inputs.dirtyServices)
	for key := range b.inputs.dirtyEndpoints {
		b.upstreamsOfService.each(key, func(id model.UpstreamID) { b.dirtyUpstreams[id] = struct{}{} })
	}
	for name := range b.inputs.dirtyNames {
		b.upstreamsOfName.each(name, func(id model.UpstreamID) { b.dirtyUpstreams[id] = struct{}{} })
	}
	for id := range b.dirtyUpstreams {
		out := b.upstreams[id]
		for _, name := range out.names {
			b.upstreamsOfName.remove(name, id)
		}
		for _, key := range out.followed {
			if key != out.ref.service {
				b.upstreamsOfService.remove(key, id)
			}
		}
		if out.users == 0 {
			b.peerShares.count(out, 0)
			delete(b.upstreams, id)
			b.upstreamsOfService.remove(out.ref.service, id)
			b.notes.set("upstream", string(id), nil)
			b.changedUpstreams[id], b.changedBackends[id] = nil, nil
			continue
		}
		b.buildUpstream(id, out)
	}
	empty(&b.dirtyUpstreams)
	empty(&b.inputs.dirtyServices)
	empty(&b.inputs.dirtyEndpoints)
	empty(&b.inputs.dirtyNames)
}

func (b *Builder) buildUpstream(id model.UpstreamID, out *upstreamOutput) {
	u := &upstreamBuild{Builder: b, service: b.serviceOf(out.ref), ref: out.ref, id: id}
	u.followAliases()
	u.policy = b.policyOf(u.service, append(u.aliases, out.over)...)
	u.build()
	next := u.policy.upstream
	next.ID, next.Peers, next.Reserve, next.Outside = id, u.sortedPeers(), u.reserve, u.outside
	b.peerShares.count(out, len(next.Peers))
	u.limitPeers(&next)
	u.setDown(&next)
	if out.upstream == nil || !reflect.DeepEqual(out.upstream, &next) {
		out.upstream = &next
		b.changedUpstreams[id] = &next
	}
	if !out.backend.Equal(u.backend) {
		out.backend, b.changedBackends[id] = u.backend, u.backend
	}
	out.names, out.followed = u.names, u.followed
	for _, name := range out.names {
		b.upstreamsOfName.add(name, id)
	}
	for _, key := range out.followed {
		b.upstreamsOfService.add(key, id)
	}
	if out.ref.policy != byURL { // those are reported on the objects with the URL
		b.notes.set("upstream", string(id), u.problems)
	}
}

// upstreamBuild is the work on one upstream.
type upstreamBuild struct {
	*Builder
	service   *snapshot.Service // nil while a host still refers to it that is about to change
	ref       upstreamRef
	policy    policy
	id        model.UpstreamID
	endpoints []reach.Endpoint
	backend   *reach.Backend
	peers     []model.Peer // an address may occur more than once
	reserve   bool         // the endpoints stand in for the address of the Service
	outside   bool         // some peers need not be pods
	names     []string
	followed  []snapshot.Key
	aliases   []*claim.Balancing // annotations of the Services that have led to this one, the first of them last
	problems  []problem.Problem
}

func (u *upstreamBuild) build() {
	switch {
	case u.service == nil:
	case u.ref.service == u.options.Dashboard.Service && u.ref.policy != byURL:
		u.fromDashboard()
	case u.service.Type == snapshot.ServiceExternalName:
		u.fromExternalName()
	default:
		if u.policy.service && (!u.ref.ofStream() || u.policy.mode == model.ReachService) {
			u.fromService()
		}
		u.fromSlices()
	}
}

// fromService takes the address of the Service itself for a peer. The endpoints serve where it has none, as in ingress-nginx, and
// where nobody answers there: a host that is not a node of the cluster seldom reaches it.
func (u *upstreamBuild) fromService() {
	asker := "service-upstream"
	if u.policy.mode == model.ReachService {
		asker = "the mode service"
	}
	at := slices.IndexFunc(u.service.ClusterIPs, u.ref.takes)
	if at < 0 {
		u.problems = append(u.problems, problem.Problem{
			Object: problem.ObjectOf("Service", &u.service.Meta), Field: "spec.clusterIP", Reason: problem.UnusedAnnotation, Warning: true,
			Message: asker + " asks for the address of the Service, and it has none; its endpoints are used; " +
				"take " + asker + " back, or give the Service an address",
		})
		return
	}
	refused := refusals{}
	address := u.service.ClusterIPs[at] // the others are the same Service in another family (KEP-563)
	if why := u.refuse.RefuseAt(netip.AddrPortFrom(address, u.ref.port)); why != reach.Allowed {
		refused[address] = why
		u.problems = append(u.problems, problem.Problem{
			Object: problem.ObjectOf("Service", &u.service.Meta), Field: "spec.clusterIP", Reason: problem.AddressRefused, Warning: true,
			Message: asker + " asks for the address of the Service: " + refused.message() + "; its endpoints are used",
		})
		return
	}
	u.addPeer(model.Peer{Address: netip.AddrPortFrom(address.Unmap(), u.ref.port), Weight: 1})
	u.reserve = true
}

// fromSlices merges all slices of the service; the port is found by its name (KEP-752).
func (u *upstreamBuild) fromSlices() {
	port := servicePort(u.service, u.ref.port, u.ref.protocol())
	if port == nil {
		return
	}
	for _, slice := range u.inputs.slices[u.ref.service] {
		number, ok := slicePort(slice, port)
		if !ok {
			continue
		}
		u.outside = u.outside || slice.ByHand
		refused := refusals{}
		u.endpoints = slices.Grow(u.endpoints, len(slice.Endpoints))
		for i := range slice.Endpoints {
			u.addEndpoint(slice, &slice.Endpoints[i], number, refused)
		}
		if message := refused.message(); message != "" {
			u.problems = append(u.problems, problem.Problem{
				Object: problem.ObjectOf("EndpointSlice", &slice.Meta), Field: "endpoints", Reason: problem.AddressRefused, Message: message,
				Effect: problem.LeftOut,
			})
		}
		if at := slices.IndexFunc(slice.Endpoints, func(e snapshot.Endpoint) bool { return len(e.Addresses) > 1 }); at >= 0 {
			u.problems = append(u.problems, problem.Problem{
				Object: problem.ObjectOf("EndpointSlice", &slice.Meta), Field: "endpoints", Reason: problem.UnusedAddress, Warning: true,
				Message: fmt.Sprintf("of the addresses of one endpoint only the first is used, such as %s and not %s; write an endpoint for each address",
					slice.Endpoints[at].Addresses[0], slice.Endpoints[at].Addresses[1]),
			})
		}
	}
	u.choosePeers(port)
}

// addEndpoint takes ready endpoints, and those that still serve while they end. Of several addresses only the first has a
// meaning (discovery/v1).
func (u *upstreamBuild) addEndpoint(slice *snapshot.EndpointSlice, e *snapshot.Endpoint, port uint16, refused refusals) {
	ready := e.Ready || u.service.PublishNotReady && u.ref.ofStream() && !e.Terminating
	draining := !ready && e.Serving && e.Terminating
	if !ready && !draining {
		return
	}
	if len(e.Addresses) == 0 || !u.ref.takes(e.Addresses[0]) {
		return
	}
	address := e.Addresses[0]
	if why := u.refuse.RefuseAt(netip.AddrPortFrom(address, port)); why != reach.Allowed {
		refused[address] = why
		return
	}
	u.endpoints = append(u.endpoints, reach.Endpoint{
		Address: netip.AddrPortFrom(address.Unmap(), port), Node: e.Node, Pod: e.Pod, Draining: draining,
		ByHand: slice.ByHand || !u.service.HasSelector, // anybody can write the controller's label
	})
}

// findPort gives the port number of a service that a backend means, or says what to write instead. As in ingress-nginx, the backend may
// name a targetPort.
func findPort(service *snapshot.Service, b claim.Backend) (uint16, string) {
	return findPortOrTarget(service, b, "TCP")
}

func findPortOrTarget(service *snapshot.Service, b claim.Backend, protocol string) (uint16, string) {
	port, why := findPortOf(service, b, protocol)
	if why == "" {
		return port, ""
	}
	if p := service.PortWithTarget(b.PortNumber, b.PortName, protocol); p != nil {
		return p.Number, ""
	}
	return 0, why
}

func findPortOf(service *snapshot.Service, b claim.Backend, protocol string) (uint16, string) {
	for i := range service.Ports {
		p := &service.Ports[i]
		if p.Protocol == protocol && p.Number != 0 && (p.Number == b.PortNumber || (b.PortName != "" && p.Name == b.PortName)) {
			return p.Number, ""
		}
	}
	// A Service of type ExternalName needs no ports: the number is the port of the named host.
	if service.Type == snapshot.ServiceExternalName && b.PortNumber != 0 {
		return b.PortNumber, ""
	}
	return 0, fmt.Sprintf("Service %s has no %s port %s; %s", service.Key, protocol, b.Port(), portsToWrite(service, protocol))
}

func portsToWrite(service *snapshot.Service, protocol string) string {
	var ports []string
	for _, p := range service.Ports {
		switch {
		case p.Protocol != protocol:
		case p.Name == "":
			ports = append(ports, fmt.Sprint(p.Number))
		default:
			ports = append(ports, fmt.Sprintf("%s (%d)", p.Name, p.Number))
		}
	}
	if len(ports) == 0 {
		return "it has no " + protocol + " port at all: add one to its spec.ports"
	}
	return "write one of " + strings.Join(ports, ", ")
}

func servicePort(service *snapshot.Service, number uint16, protocol string) *snapshot.ServicePort {
	for i := range service.Ports {
		if p := &service.Ports[i]; p.Protocol == protocol && p.Number == number {
			return p
		}
	}
	return nil
}

// slicePort finds the port of a slice that belongs to a service port. A slice port without a number
// means that the slice does not say, so the service does.
func slicePort(slice *snapshot.EndpointSlice, port *snapshot.ServicePort) (uint16, bool) {
	for _, p := range slice.Ports {
		if p.Name == port.Name && p.Protocol == port.Protocol {
			return cmp.Or(p.Number, port.TargetNumber, port.Number), true
		}
	}
	return 0, false
}

// refusals collects addresses that the deny-list refuses.
type refusals map[netip.Addr]reach.Reason

func (r refusals) message() string {
	const most = 3
	var shown []string
	for _, a := range slices.SortedFunc(maps.Keys(r), netip.Addr.Compare) {
		if len(shown) == most {
			shown = append(shown, fmt.Sprintf("and %d more", len(r)-most))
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
