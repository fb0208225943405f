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
type remoteBuild struct {
	*Builder
	version *versions.Version
	field   string // the field of the object that contains the URL
	url     *claim.URL
	found   []problem.Problem
	// class is the Ingress class whose address the URL points to, if the URL points to this gateway.
	class *model.ClassName
}

// resolveURL returns the target of the URL. An empty Upstream means that this gateway serves the URL itself. If the URL cannot be
// used, it records a problem and returns the reason. A name that DNS cannot resolve gets an upstream without endpoints.
func (b *remoteBuild) find() (to model.Remote, why string) {
	url := b.url
	to = model.Remote{TLS: url.TLS, Target: url.Target}
	if url.Host == model.HostOfRequest && b.atGatewayPort() {
		return to, ""
	}
	host := url.Host
	if strings.Contains(host, model.HostOfRequest) {
		name := b.dialect.ServedName()
		if name == model.AnyHost || name.Wildcard() {
			return to, b.fail(problem.InvalidBackend, "the rule has no single host to put in the place of $host", "write the name of the server")
		}
		host = strings.ReplaceAll(host, model.HostOfRequest, string(name))
	}
	to.Host = host
	if service, certain := snapshot.ServiceOfName(to.Host); certain {
		to.Upstream, why = b.inCluster(service)
	} else if !b.atGatewayPort() || !b.dialect.HasName(model.HostName(to.Host)) {
		to.Upstream, why = b.outside(to.Host)
		to.Class = b.class
	}
	if strings.Contains(to.Host, ":") {
		to.Host = "[" + to.Host + "]"
	}
	return to, why
}

func (b *remoteBuild) atGatewayPort() bool {
	return b.url.Port == b.url.DefaultPort() || slices.Contains(b.Options.GatewayPorts, b.url.Port)
}

func (b *remoteBuild) fail(reason problem.Reason, why, advice string) string {
	b.found = append(b.found, b.version.Problem(b.field, reason, why+"; "+advice))
	return why
}

func (b *remoteBuild) useUpstream(ref upstream.Ref) model.UpstreamID {
	b.remoteUpstreams = append(b.remoteUpstreams, ref)
	return ref.ID()
}

func (b *remoteBuild) inCluster(key snapshot.Key) (model.UpstreamID, string) {
	// A URL without a field is not the object's own. It comes from the administrator's configuration, as globalAuth.url does.
	if b.Options.RequireReferenceGrants && b.field != "" && key.Namespace != b.version.Meta.Namespace {
		b.SeenServices = append(b.SeenServices, core.KeyOfGrants(key.Namespace))
		if from := core.Referrer(b.version.Kind, b.version.Meta.Namespace); !b.Inputs.Granted(from, key) {
			return "", b.fail(problem.RefNotPermitted, core.GrantMissing(key), core.GrantAdvice(from, key))
		}
	}
	b.SeenServices = append(b.SeenServices, key)
	service := b.Inputs.Services[key]
	if service == nil {
		why := b.fail(problem.BackendNotFound, fmt.Sprintf("the URL names Service %s, which does not exist", key),
			"create it, in a namespace that headgate reads, or correct the URL")
		b.found[len(b.found)-1].Missing = problem.Ref{Kind: "Service", Key: key}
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
func (b *remoteBuild) outside(name string) (model.UpstreamID, string) {
	b.SeenServices = append(b.SeenServices, core.KeyOfName(name))
	id := b.useUpstream(upstream.Ref{
		Service: snapshot.Key{Namespace: b.version.Meta.Namespace, Name: name}, Port: b.url.Port, Variant: core.ByURL,
	})
	if key, meant := b.upstreams.ServiceMeantBy(name); meant {
		b.SeenServices = append(b.SeenServices, key)
		if b.Inputs.Services[key] != nil {
			return b.inCluster(key)
		}
	}
	addresses := b.addressesOf(name)
	refused := upstream.Refusals{}
	for _, a := range addresses {
		if b.atGatewayPort() && b.Denied.IsEdge(a) {
			if classes := b.Options.Settings.Classes; len(classes) > 0 {
				b.class = new(classes.ReachedBy(a))
			}
			return "", ""
		}
		if why := b.Denied.RefuseAt(netip.AddrPortFrom(a, b.url.Port)); why != reach.Allowed {
			refused[a] = why
		}
	}
	switch len(refused) {
	case 0:
	case len(addresses):
		return "", b.fail(problem.AddressRefused, fmt.Sprintf("host %q of the URL has no address that may be used", name), refused.Message())
	default:
		b.found = append(b.found, b.version.Warning(b.field, problem.AddressRefused, refused.Message()))
	}
	return id, ""
}

func (b *remoteBuild) addressesOf(name string) []netip.Addr {
	if a, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{a}
	}
	answer := b.Inputs.Resolutions[name]
	switch {
	case answer == nil:
		return nil // The name has not been looked up yet.
	case answer.Err != "" && len(answer.Addresses) > 0:
		b.found = append(b.found, b.version.Warning(b.field, problem.UnresolvedExternalName,
			fmt.Sprintf("host %q of the URL does not resolve any more: %s; the last good addresses stay in use", name, answer.Err)))
	case answer.Err != "":
		b.fail(problem.UnresolvedExternalName, fmt.Sprintf("host %q of the URL does not resolve: %s", name, answer.Err),
			"write NAME.NAMESPACE.svc for a Service, or a name that the DNS servers (dns.servers) resolve")
	}
	return answer.Addresses
}
