package routing

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// urlResolver finds the upstream for a URL that the proxy itself calls, such as an auth-url or a mirror target.
//
// The route must be rebuilt when anything changes that the resolver has looked up. So the resolver adds each such dependency to the
// Builder's SeenServices. Besides Services, that list takes made-up keys for a DNS name (KeyOfName), and for the ReferenceGrants of a
// namespace (KeyOfGrants).
type urlResolver struct {
	*Builder
	version  *versions.Version // the object that contains the URL
	field    string            // the field of the object that contains the URL
	url      *claim.URL
	problems []problem.Problem
	// targetClass is the Ingress class whose address the URL points to, if the URL points to this gateway.
	targetClass *model.ClassName
}

// resolveURL returns the target of the URL. An empty Upstream means that this gateway serves the URL itself. If the URL cannot be
// used, it records a problem and returns the reason. A name that DNS cannot resolve gets an upstream without endpoints.
func (r *urlResolver) resolveURL() (remote model.Remote, why string) {
	url := r.url
	remote = model.Remote{TLS: url.TLS, Target: url.Target}
	// HostOfRequest is the text "$host". A URL such as https://$host/auth leads back to this gateway.
	if url.Host == model.HostOfRequest && r.atGatewayPort() {
		return remote, ""
	}
	host := url.Host
	if strings.Contains(host, model.HostOfRequest) {
		name := r.dialect.ServedName() // the hostname of the route that is being built; AnyHost if the route has none
		if name == model.AnyHost || name.Wildcard() {
			return remote, r.reportProblem(problem.InvalidBackend,
				"the rule has no single host to put in the place of $host", "write the name of the server")
		}
		host = strings.ReplaceAll(host, model.HostOfRequest, string(name))
	}
	remote.Host = host
	// There are three cases:
	//   - A name such as auth.shop.svc is certainly a Service.
	//   - The route's own hostname, on a port of this gateway, needs no upstream.
	//   - Any other name is resolved through DNS.
	if service, certain := snapshot.ServiceOfName(remote.Host); certain {
		remote.Upstream, why = r.serviceUpstream(service)
	} else if !r.isOwnHost(remote.Host) {
		remote.Upstream, why = r.externalUpstream(remote.Host)
		remote.Class = r.targetClass // set by externalUpstream if the name resolves to this gateway
	}
	if strings.Contains(remote.Host, ":") { // an IPv6 address
		remote.Host = "[" + remote.Host + "]"
	}
	return remote, why
}

// isOwnHost reports whether the URL leads back to the route's own hostname on this gateway.
func (r *urlResolver) isOwnHost(host string) bool {
	return r.atGatewayPort() && r.dialect.HasName(model.HostName(host))
}

// atGatewayPort reports whether the URL has the default port of its scheme, or another port on which this gateway listens.
func (r *urlResolver) atGatewayPort() bool {
	return r.url.Port == r.url.DefaultPort() || slices.Contains(r.Options.GatewayPorts, r.url.Port)
}

// reportProblem records a problem with the URL, and returns why.
func (r *urlResolver) reportProblem(reason problem.Reason, why, advice string) string {
	r.problems = append(r.problems, r.version.Problem(r.field, reason, why+"; "+advice))
	return why
}

// useUpstream records that a filter of the route calls the upstream, and returns the upstream's ID.
func (r *urlResolver) useUpstream(ref upstream.Ref) model.UpstreamID {
	r.calledUpstreams = append(r.calledUpstreams, ref)
	return ref.ID()
}

// serviceUpstream returns the upstream for a Service that the URL names, or the reason why there is none.
func (r *urlResolver) serviceUpstream(key snapshot.Key) (model.UpstreamID, string) {
	// A URL that the administrator has configured, such as globalAuth.url, is in no field of the object, and needs no ReferenceGrant.
	isWrittenInObject := r.field != ""
	if r.Options.RequireReferenceGrants && isWrittenInObject && key.Namespace != r.version.Meta.Namespace {
		r.SeenServices = append(r.SeenServices, core.KeyOfGrants(key.Namespace))
		if from := core.Referrer(r.version.Kind, r.version.Meta.Namespace); !r.Inputs.Granted(from, key) {
			return "", r.reportProblem(problem.RefNotPermitted, core.MissingGrantMessage(key), core.GrantAdvice(from, key))
		}
	}
	r.SeenServices = append(r.SeenServices, key)
	service := r.Inputs.Services[key]
	if service == nil {
		why := r.reportProblem(problem.BackendNotFound, fmt.Sprintf("the URL names Service %s, which does not exist", key),
			"create it, in a namespace that headgate reads, or correct the URL")
		r.problems[len(r.problems)-1].Missing = problem.Ref{Kind: "Service", Key: key} // Name the missing Service in that problem.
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
	// Rebuild the route when the DNS result changes.
	r.SeenServices = append(r.SeenServices, core.KeyOfName(name))
	// Register the upstream even if it ends up unused, so that the daemon keeps resolving the name. With the variant ByURL, the field Service
	// holds a hostname instead of a real Service.
	id := r.useUpstream(upstream.Ref{
		Service: snapshot.Key{Namespace: r.version.Meta.Namespace, Name: name}, Port: r.url.Port, Variant: core.ByURL,
	})
	// A short name such as auth.shop may turn out to mean a Service.
	if key, isService := r.upstreams.ServiceMeantBy(name); isService {
		r.SeenServices = append(r.SeenServices, key)
		if r.Inputs.Services[key] != nil {
			return r.serviceUpstream(key)
		}
	}
	addresses := r.addressesOf(name)
	// The URL fails if the proxy may call none of its addresses, and gets a warning if it may call only some.
	refused := upstream.Refusals{}
	for _, a := range addresses {
		// IsEdge reports whether an address belongs to the edge hosts. The URL then leads back to this gateway, and needs no upstream.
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
	r.problems = append(r.problems, r.version.Warning(r.field, problem.AddressRefused, refused.Message()))
	return id, ""
}

// addressesOf returns the IP addresses of a hostname or an IP literal, and reports DNS errors.
func (r *urlResolver) addressesOf(name string) []netip.Addr {
	if a, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{a}
	}
	resolution := r.Inputs.Resolutions[name]
	switch {
	case resolution == nil:
		return nil // The name has not been looked up yet.
	case resolution.Err != "" && len(resolution.Addresses) > 0:
		r.problems = append(r.problems, r.version.Warning(r.field, problem.UnresolvedExternalName,
			fmt.Sprintf("host %q of the URL does not resolve any more: %s; the last good addresses stay in use", name, resolution.Err)))
	case resolution.Err != "":
		r.reportProblem(problem.UnresolvedExternalName, fmt.Sprintf("host %q of the URL does not resolve: %s", name, resolution.Err),
			"write NAME.NAMESPACE.svc for a Service, or a name that the DNS servers (dns.servers) resolve")
	}
	return resolution.Addresses
}
