package compose

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// remoteBuild is the work on one URL.
type remoteBuild struct {
	*hostBuild
	version *version
	field   string
	url     *claim.URL
	found   []problem.Problem
}

// find finds the upstream behind a URL that the proxy sends requests of its own to. If there is none, it notes a problem about the
// field and returns why. A name that does not resolve has an upstream without peers.
func (b *remoteBuild) find() (to model.Remote, why string) {
	url := b.url
	to = model.Remote{TLS: url.TLS, Target: url.Target}
	if url.Host == model.HostOfRequest && b.atGatewayPort() {
		return to, ""
	}
	host := url.Host
	if strings.Contains(host, model.HostOfRequest) {
		name := b.dialect.servedName()
		if name == model.AnyHost || name.Wildcard() {
			return to, b.fail(problem.InvalidBackend, "the rule has no single host to put in the place of $host", "write the name of the server")
		}
		host = strings.ReplaceAll(host, model.HostOfRequest, string(name))
	}
	to.Host = host
	if service, certain := snapshot.ServiceOfName(to.Host); certain {
		to.Upstream, why = b.inCluster(service)
	} else if !b.atGatewayPort() || !b.dialect.hasName(model.HostName(to.Host)) {
		to.Upstream, why = b.outside(to.Host)
	}
	if strings.Contains(to.Host, ":") {
		to.Host = "[" + to.Host + "]"
	}
	return to, why
}

func (b *remoteBuild) atGatewayPort() bool {
	return b.url.Port == b.url.DefaultPort() || slices.Contains(b.options.GatewayPorts, b.url.Port)
}

func (b *remoteBuild) fail(reason problem.Reason, why, advice string) string {
	b.found = append(b.found, b.version.Problem(b.field, reason, why+"; "+advice))
	return why
}

func (b *remoteBuild) useUpstream(ref upstreamRef) model.UpstreamID {
	b.remoteUpstreams = append(b.remoteUpstreams, ref)
	return ref.id()
}

func (b *remoteBuild) inCluster(key snapshot.Key) (model.UpstreamID, string) {
	// A URL without a field is not the object's own. It comes from the administrator's configuration, as globalAuth.url does.
	if b.options.RequireReferenceGrants && b.field != "" && key.Namespace != b.version.Meta.Namespace {
		b.seenServices = append(b.seenServices, keyOfGrants(key.Namespace))
		if from := referrer(b.version.Kind, b.version.Meta.Namespace); !b.inputs.granted(from, key) {
			return "", b.fail(problem.RefNotPermitted, grantMissing(key), grantAdvice(from, key))
		}
	}
	b.seenServices = append(b.seenServices, key)
	service := b.inputs.services[key]
	if service == nil {
		why := b.fail(problem.BackendNotFound, fmt.Sprintf("the URL names Service %s, which does not exist", key),
			"create it, in a namespace that headgate reads, or correct the URL")
		b.found[len(b.found)-1].Missing = problem.Ref{Kind: "Service", Key: key}
		return "", why
	}
	backend := claim.Backend{PortNumber: b.url.Port}
	port, why := findPortOf(service, backend, "TCP")
	if len(service.ClusterIPs) == 0 { // the name of a headless Service resolves to its pods, so the URL may have their port
		port, why = findPort(service, backend)
	}
	if why != "" {
		return "", b.fail(problem.PortNotFound, why, "the URL needs the number")
	}
	return b.useUpstream(upstreamRef{service: key, port: port}), ""
}

// outside gives the upstream of a name or address, or "" if it is the gateway's own. Only DNS decides that: anybody could write an
// object with the name as its host, and would then answer in the place of the real server.
func (b *remoteBuild) outside(name string) (model.UpstreamID, string) {
	b.seenServices = append(b.seenServices, keyOfName(name))
	id := b.useUpstream(upstreamRef{service: snapshot.Key{Namespace: b.version.Meta.Namespace, Name: name}, port: b.url.Port, policy: byURL})
	if key, meant := b.serviceMeantBy(name); meant {
		if b.seenServices = append(b.seenServices, key); b.inputs.services[key] != nil {
			return b.inCluster(key)
		}
	}
	addresses, refused := b.addressesOf(name), refusals{}
	for _, a := range addresses {
		if b.atGatewayPort() && b.refuse.IsEdge(a) {
			return "", ""
		}
		if why := b.refuse.RefuseAt(netip.AddrPortFrom(a, b.url.Port)); why != reach.Allowed {
			refused[a] = why
		}
	}
	switch len(refused) {
	case 0:
	case len(addresses):
		return "", b.fail(problem.AddressRefused, fmt.Sprintf("host %q of the URL has no address that may be used", name), refused.message())
	default:
		b.found = append(b.found, b.version.Warning(b.field, problem.AddressRefused, refused.message()))
	}
	return id, ""
}

func (b *remoteBuild) addressesOf(name string) []netip.Addr {
	if a, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{a}
	}
	answer := b.inputs.answers[name]
	switch {
	case answer == nil:
		return nil // not asked yet
	case answer.Err != "" && len(answer.Addresses) > 0:
		b.found = append(b.found, b.version.Warning(b.field, problem.UnresolvedExternalName,
			fmt.Sprintf("host %q of the URL does not resolve any more: %s; the last good addresses stay in use", name, answer.Err)))
	case answer.Err != "":
		b.fail(problem.UnresolvedExternalName, fmt.Sprintf("host %q of the URL does not resolve: %s", name, answer.Err),
			"write NAME.NAMESPACE.svc for a Service, or a name that the DNS servers (dns.servers) resolve")
	}
	return answer.Addresses
}

// byURL is the upstreamRef.policy of an upstream without a Service: the name in its key is the host of a URL.
const byURL = "url"

// keyOfName stands for the host of a URL among the Services that a host was built from. No Service has such a key.
func keyOfName(name string) snapshot.Key { return snapshot.Key{Namespace: "#" + byURL, Name: name} }

// serviceOf returns the Service behind an upstream, or nil. The host of a URL is treated as one of type ExternalName.
func (b *Builder) serviceOf(ref upstreamRef) *snapshot.Service {
	if ref.policy != byURL {
		return b.inputs.services[ref.service]
	}
	name := ref.service.Name
	return &snapshot.Service{Meta: snapshot.Meta{Key: keyOfName(name)}, Type: snapshot.ServiceExternalName, ExternalName: name}
}
