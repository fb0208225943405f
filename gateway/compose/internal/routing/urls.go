package routing

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// urlResolver finds the upstream for a URL that the proxy itself calls, such as an auth-url or a mirror target.
//
// The URL can lead to a Service, to an external server, or back to this gateway. Methods return a failure as the string why, which is "" on
// success.
type urlResolver struct {
	*Builder
	path     *ClaimedPath // the path whose settings contain the URL
	field    string
	url      *claim.URL
	problems []problem.Problem
	// targetClass is the Ingress class whose address the URL points to, if the URL points to this gateway.
	targetClass *model.ClassName
}

// rebuildOnChangeOf records that the route depends on a Service, and must be built again when that Service changes. In place of a Service's
// key, it also takes core.KeyOfName for the DNS result of a name, and core.KeyOfGrants for the ReferenceGrants of a namespace.
func (r *urlResolver) rebuildOnChangeOf(key snapshot.Key) {
	r.SeenServices = append(r.SeenServices, key)
}

// resolveURL returns the target of the URL. An empty Upstream means that this gateway serves the URL itself. If the URL cannot be
// used, it records a problem and returns the reason. A name that DNS cannot resolve gets an upstream without endpoints.
func (r *urlResolver) resolveURL() (remote model.Remote, why string) {
	url := r.url
	remote = model.Remote{TLS: url.TLS, Target: url.Target}
	// A URL such as https://$host/auth leads back to this gateway.
	if url.Host == model.HostOfRequest && r.atGatewayPort() {
		return remote, ""
	}
	host := url.Host
	if strings.Contains(host, model.HostOfRequest) {
		routeHostname := r.hostnameFor(r.path)
		if routeHostname == model.AnyHost || routeHostname.Wildcard() {
			return remote, r.reportProblem(problem.InvalidBackend,
				"the rule has no single host to put in the place of $host", "write the name of the server")
		}
		host = strings.ReplaceAll(host, model.HostOfRequest, string(routeHostname))
	}
	remote.Host = host
	if service, isCertainlyService := snapshot.ServiceOfName(remote.Host); isCertainlyService {
		remote.Upstream, why = r.serviceUpstream(service)
	} else if !r.isOwnHost(remote.Host) {
		remote.Upstream, why = r.externalUpstream(remote.Host)
		remote.Class = r.targetClass
	}
	if strings.Contains(remote.Host, ":") { // an IPv6 address
		remote.Host = "[" + remote.Host + "]"
	}
	return remote, why
}

func (r *urlResolver) isOwnHost(host string) bool {
	return r.atGatewayPort() && r.dialect.HasName(model.HostName(host)) && r.hostnameFor(r.path) == model.HostName(host)
}

func (r *urlResolver) atGatewayPort() bool {
	return r.url.Port == r.url.DefaultPort() || slices.Contains(r.Options.GatewayPorts, r.url.Port)
}

func (r *urlResolver) reportProblem(reason problem.Reason, why, advice string) string {
	r.problems = append(r.problems, r.path.Version.Problem(r.field, reason, why+"; "+advice))
	return why
}

func (r *urlResolver) useUpstream(ref upstream.Ref) model.UpstreamID {
	r.calledUpstreams = append(r.calledUpstreams, ref)
	return ref.ID()
}

func (r *urlResolver) serviceUpstream(key snapshot.Key) (model.UpstreamID, string) {
	// A reference into another namespace may need a ReferenceGrant, but only if a tenant has written it. For a URL from headgate.yaml, such as
	// globalAuth.url, r.field is empty.
	isWrittenInObject := r.field != ""
	crossesNamespaces := key.Namespace != r.path.Version.Meta.Namespace
	if r.Options.RequireReferenceGrants && isWrittenInObject && crossesNamespaces {
		r.rebuildOnChangeOf(core.KeyOfGrants(r.path.Version.Meta.Namespace, key.Namespace))
		if from := core.Referrer(r.path.Version.Kind, r.path.Version.Meta.Namespace); !r.Inputs.Granted(from, key) {
			return "", r.reportProblem(problem.RefNotPermitted, core.MissingGrantMessage(key), core.GrantAdvice(from, key))
		}
	}
	r.rebuildOnChangeOf(key)
	service := r.Inputs.Services[key]
	if service == nil {
		why := r.reportProblem(problem.BackendNotFound, fmt.Sprintf("the URL names Service %s, which does not exist", key),
			"create it, in a namespace that headgate reads, or correct the URL")
		r.problems[len(r.problems)-1].Missing = problem.Ref{Kind: "Service", Key: key}
		return "", why
	}
	backend := claim.Backend{PortNumber: r.url.Port}
	port, why := upstream.FindServicePort(service, backend, "TCP")
	if isHeadless := len(service.ClusterIPs) == 0; isHeadless {
		// The name of a headless Service resolves directly to its pods. So the URL may also use the port of the pods, which is the targetPort.
		port, why = upstream.FindServiceOrTargetPort(service, backend)
	}
	if why != "" {
		return "", r.reportProblem(problem.PortNotFound, why, "the URL needs the number")
	}
	return r.useUpstream(upstream.Ref{Service: key, Port: port}), ""
}

// externalUpstream returns the upstream for a hostname or IP address, or the reason why there is none. Both results are empty if the name
// resolves to this gateway, which then serves the URL itself.
//
// Only DNS decides whether a name belongs to this gateway. If an Ingress with that hostname were enough, any tenant could create an Ingress
// for login.example.com, and receive the calls that are meant for the real authentication server.
func (r *urlResolver) externalUpstream(name string) (model.UpstreamID, string) {
	r.rebuildOnChangeOf(core.KeyOfName(name))
	// The daemon resolves a name only while it has an upstream. So register one now, even if the name turns out to be a Service or this
	// gateway.
	id := r.useUpstream(upstream.Ref{
		Service: snapshot.Key{Namespace: r.path.Version.Meta.Namespace, Name: name}, Port: r.url.Port, Variant: model.URLVariant,
	})
	if key, isService := r.upstreams.ServiceMeantBy(name); isService {
		r.rebuildOnChangeOf(key)
		if r.Inputs.Services[key] != nil {
			return r.serviceUpstream(key)
		}
	}
	addresses := r.addressesOf(name)
	refused := upstream.Refusals{}
	for _, a := range addresses {
		if leadsToThisGateway := r.atGatewayPort() && r.DeniedAddresses.IsEdge(a); leadsToThisGateway {
			// Ingress classes can have separate addresses. Record which class's hosts are served at this one.
			if classes := r.Options.Settings.Classes; len(classes) > 0 {
				r.targetClass = new(classes.ReachedBy(a))
			}
			return "", ""
		}
		if why := r.DeniedAddresses.WhyEndpointRefused(netip.AddrPortFrom(a, r.url.Port)); why != reach.Allowed {
			refused[a] = why
		}
	}
	if len(refused) == 0 {
		return id, ""
	}
	if len(refused) == len(addresses) {
		return "", r.reportProblem(problem.AddressRefused,
			fmt.Sprintf("host %q of the URL has no address that may be used", name), refused.Message())
	}
	r.problems = append(r.problems, r.path.Version.Warning(r.field, problem.AddressRefused, refused.Message()))
	return id, ""
}

func (r *urlResolver) addressesOf(name string) []netip.Addr {
	if a, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{a}
	}
	resolution := r.Inputs.Resolutions[name]
	switch {
	case resolution == nil:
		return nil // The name has not been looked up yet.
	case resolution.Err != "" && len(resolution.Addresses) > 0:
		r.problems = append(r.problems, r.path.Version.Warning(r.field, problem.UnresolvedExternalName,
			fmt.Sprintf("host %q of the URL does not resolve any more: %s; the last good addresses stay in use", name, resolution.Err)))
	case resolution.Err != "":
		r.reportProblem(problem.UnresolvedExternalName, fmt.Sprintf("host %q of the URL does not resolve: %s", name, resolution.Err),
			"write NAME.NAMESPACE.svc for a Service, or a name that the DNS servers (dns.servers) resolve")
	}
	return resolution.Addresses
}
