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
type urlResolver struct {
	*Builder
	version  *versions.Version
	field    string // the field of the object that contains the URL
	url      *claim.URL
	problems []problem.Problem
	// class is the Ingress class whose address the URL points to, if the URL points to this gateway.
	class *model.ClassName
}

// resolveURL returns the target of the URL. An empty Upstream means that this gateway serves the URL itself. If the URL cannot be
// used, it records a problem and returns the reason. A name that DNS cannot resolve gets an upstream without endpoints.
func (b *urlResolver) resolveURL() (remote model.Remote, why string) {
	url := b.url
	remote = model.Remote{TLS: url.TLS, Target: url.Target}
	// HostOfRequest stands for $host. A URL such as https://$host/auth leads back to this gateway.
	if url.Host == model.HostOfRequest && b.atGatewayPort() {
		return remote, ""
	}
	host := url.Host
	if strings.Contains(host, model.HostOfRequest) {
		name := b.dialect.ServedName()
		if name == model.AnyHost || name.Wildcard() {
			return remote, b.fail(problem.InvalidBackend, "the rule has no single host to put in the place of $host", "write the name of the server")
		}
		host = strings.ReplaceAll(host, model.HostOfRequest, string(name))
	}
	remote.Host = host
	// A name such as auth.shop.svc is certainly a Service. The route's own hostname on a port of the gateway needs no upstream. Any other
	// name is resolved through DNS.
	if service, certain := snapshot.ServiceOfName(remote.Host); certain {
		remote.Upstream, why = b.serviceUpstream(service)
	} else if !b.isOwnHost(remote.Host) {
		remote.Upstream, why = b.externalUpstream(remote.Host)
		remote.Class = b.class
	}
	if strings.Contains(remote.Host, ":") { // an IPv6 address
		remote.Host = "[" + remote.Host + "]"
	}
	return remote, why
}

// isOwnHost reports whether the URL leads back to the route's own hostname on this gateway.
func (b *urlResolver) isOwnHost(host string) bool {
	return b.atGatewayPort() && b.dialect.HasName(model.HostName(host))
}

// atGatewayPort reports whether the URL has the default port of its scheme, or another port on which this gateway listens.
func (b *urlResolver) atGatewayPort() bool {
	return b.url.Port == b.url.DefaultPort() || slices.Contains(b.Options.GatewayPorts, b.url.Port)
}

// fail records a problem with the URL, and returns why.
func (b *urlResolver) fail(reason problem.Reason, why, advice string) string {
	b.problems = append(b.problems, b.version.Problem(b.field, reason, why+"; "+advice))
	return why
}

func (b *urlResolver) useUpstream(ref upstream.Ref) model.UpstreamID {
	b.remoteUpstreams = append(b.remoteUpstreams, ref)
	return ref.ID()
}

// serviceUpstream returns the upstream for a Service that the URL names, or the reason why there is none.
func (b *urlResolver) serviceUpstream(key snapshot.Key) (model.UpstreamID, string) {
	// A URL without a field is not the object's own. It comes from the administrator's configuration, as globalAuth.url does.
	if b.Options.RequireReferenceGrants && b.field != "" && key.Namespace != b.version.Meta.Namespace {
		b.SeenServices = append(b.SeenServices, core.KeyOfGrants(key.Namespace))
		if from := core.Referrer(b.version.Kind, b.version.Meta.Namespace); !b.Inputs.Granted(from, key) {
			return "", b.fail(problem.RefNotPermitted, core.MissingGrantMessage(key), core.GrantAdvice(from, key))
		}
	}
	b.SeenServices = append(b.SeenServices, key)
	service := b.Inputs.Services[key]
	if service == nil {
		why := b.fail(problem.BackendNotFound, fmt.Sprintf("the URL names Service %s, which does not exist", key),
			"create it, in a namespace that headgate reads, or correct the URL")
		b.problems[len(b.problems)-1].Missing = problem.Ref{Kind: "Service", Key: key}
		return "", why
	}
	backend := claim.Backend{PortNumber: b.url.Port}
	port, why := upstream.FindPortOf(service, backend, "TCP")
	if len(service.ClusterIPs) == 0 { // the name of a headless Service resolves to its pods, so the URL may have their port
		port, why = upstream.FindPort(service, backend)
	}
	if why != "" {
		return "", b.fail(problem.PortNotFound, why, "the URL needs the number")
	}
	return b.useUpstream(upstream.Ref{Service: key, Port: port}), ""
}

// externalUpstream returns the upstream for a hostname or IP address, or "" if it points to this gateway. Only DNS decides that. It is
// not enough that some Ingress has the hostname, because any tenant could then impersonate the real server.
func (b *urlResolver) externalUpstream(name string) (model.UpstreamID, string) {
	// Depend on the DNS result. Register the upstream even if it ends up unused, so that the daemon keeps resolving the name.
	b.SeenServices = append(b.SeenServices, core.KeyOfName(name))
	id := b.useUpstream(upstream.Ref{
		Service: snapshot.Key{Namespace: b.version.Meta.Namespace, Name: name}, Port: b.url.Port, Variant: core.ByURL,
	})
	// A short name such as auth.shop may turn out to mean a Service.
	if key, isService := b.upstreams.ServiceMeantBy(name); isService {
		b.SeenServices = append(b.SeenServices, key)
		if b.Inputs.Services[key] != nil {
			return b.serviceUpstream(key)
		}
	}
	addresses := b.addressesOf(name)
	refused := upstream.Refusals{}
	for _, a := range addresses {
		if b.atGatewayPort() && b.Denied.IsEdge(a) { // The address is this gateway's.
			if classes := b.Options.Settings.Classes; len(classes) > 0 {
				b.class = new(classes.ReachedBy(a))
			}
			return "", ""
		}
		if why := b.Denied.RefuseAt(netip.AddrPortFrom(a, b.url.Port)); why != reach.Allowed {
			refused[a] = why
		}
	}
	if len(refused) == 0 {
		return id, ""
	}
	if len(refused) == len(addresses) {
		return "", b.fail(problem.AddressRefused, fmt.Sprintf("host %q of the URL has no address that may be used", name), refused.Message())
	}
	b.problems = append(b.problems, b.version.Warning(b.field, problem.AddressRefused, refused.Message()))
	return id, ""
}

// addressesOf returns the IP addresses of a hostname or an IP literal, and reports DNS errors.
func (b *urlResolver) addressesOf(name string) []netip.Addr {
	if a, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{a}
	}
	resolution := b.Inputs.Resolutions[name]
	switch {
	case resolution == nil:
		return nil // The name has not been looked up yet.
	case resolution.Err != "" && len(resolution.Addresses) > 0:
		b.problems = append(b.problems, b.version.Warning(b.field, problem.UnresolvedExternalName,
			fmt.Sprintf("host %q of the URL does not resolve any more: %s; the last good addresses stay in use", name, resolution.Err)))
	case resolution.Err != "":
		b.fail(problem.UnresolvedExternalName, fmt.Sprintf("host %q of the URL does not resolve: %s", name, resolution.Err),
			"write NAME.NAMESPACE.svc for a Service, or a name that the DNS servers (dns.servers) resolve")
	}
	return resolution.Addresses
}
