package compose

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// serviceMeantBy is snapshot.ServiceMeantBy with the latest response from DNS.
func (b *Builder) serviceMeantBy(name string) (snapshot.Key, bool) {
	return snapshot.ServiceMeantBy(name, b.inputs.answers[name])
}

// servicesBehind lists a Service and those that it may lead to as an ExternalName, whatever DNS says.
func (h *hostBuild) servicesBehind(key snapshot.Key) []snapshot.Key {
	keys := []snapshot.Key{key}
	for range snapshot.MaxAliases {
		s := h.inputs.services[key]
		if s == nil || s.Type != snapshot.ServiceExternalName {
			break
		}
		if key, _ = snapshot.ServiceOfName(s.ExternalHost()); key == (snapshot.Key{}) {
			break
		}
		keys, h.seenServices = append(keys, key), append(h.seenServices, key)
	}
	return keys
}

// followAliases replaces a Service of type ExternalName by the Service of the cluster that it names, which the DNS of the host does not
// know. The upstream keeps its ID, and so counts for the namespace that asked for it. If the way is barred, no Service is left.
func (u *upstreamBuild) followAliases() {
	for u.service != nil && u.service.Type == snapshot.ServiceExternalName && u.ref.policy != byURL {
		name := u.service.ExternalHost()
		key, meant := u.serviceMeantBy(name)
		if !meant || key == u.options.Dashboard.Service {
			return
		}
		if !u.mayFollow(key) {
			if _, certain := snapshot.ServiceOfName(name); !certain {
				u.names = append(u.names, name)
			}
			u.service = nil
			return
		}
		u.followed = append(u.followed, key)
		target := u.inputs.services[key]
		if target == nil {
			return
		}
		if _, certain := snapshot.ServiceOfName(name); !certain {
			u.names = append(u.names, name)
		}
		port, reason, why := u.portAt(target)
		if why != "" {
			u.noteService(reason, why+"; until then its paths answer 503")
			u.service = nil
			return
		}
		u.aliases = slices.Insert(u.aliases, 0, u.servicePolicies[u.service.Key])
		u.service, u.ref.service, u.ref.port = target, key, port
	}
}

// mayFollow reports whether the alias may lead to a Service. If not, it reports the missing ReferenceGrant.
func (u *upstreamBuild) mayFollow(target snapshot.Key) bool {
	if !u.options.RequireReferenceGrants {
		return true
	}
	u.followed = append(u.followed, keyOfGrants(target.Namespace))
	from := aliasesIn(u.service.Namespace)
	if u.inputs.granted(from, target) {
		return true
	}
	u.noteService(problem.RefNotPermitted, grantMissing(target)+"; "+grantAdvice(from, target)+"; until then its paths answer 503")
	return false
}

// portAt gives the port of the Service that an alias leads to, or says why it cannot be used.
func (u *upstreamBuild) portAt(target *snapshot.Service) (uint16, problem.Reason, string) {
	if len(u.aliases) == snapshot.MaxAliases {
		return 0, problem.InvalidExternalName, fmt.Sprintf(
			"more than %d Services of type ExternalName lead to one another; write the name of one that has endpoints", snapshot.MaxAliases)
	}
	if f := foreign.Closing(foreign.OfService(target), ""); f != nil && !snapshot.IgnoresForeign(target.Annotations) {
		return 0, problem.ClosedForProtection, fmt.Sprintf(`%s; write another name, or accept that risk with %s: "true" there`, f.Why(), snapshot.IgnoreForeign)
	}
	port, why := findPortOrTarget(target, claim.Backend{PortNumber: u.externalPort()}, u.ref.protocol())
	return port, problem.PortNotFound, why
}

// externalPort is the port at the host that the Service names.
func (u *upstreamBuild) externalPort() uint16 {
	if p := servicePort(u.service, u.ref.port, u.ref.protocol()); p != nil && p.TargetNumber != 0 {
		return p.TargetNumber
	}
	return u.ref.port
}

func (u *upstreamBuild) fromExternalName() {
	u.outside = true
	port := u.externalPort()
	name := strings.TrimSuffix(u.service.ExternalName, ".")
	if a, err := netip.ParseAddr(name); err == nil {
		u.addExternal([]netip.Addr{a}, port)
		return
	}
	host, err := model.ParseHostName(name)
	if err == nil && (host == model.AnyHost || host.Wildcard()) {
		err = fmt.Errorf("%w: %q names no single host; write a DNS name", model.ErrHostName, name)
	}
	if err != nil {
		u.noteService(problem.InvalidExternalName, err.Error()+"; its paths answer 503")
		return
	}
	name = string(host)
	u.names = append(u.names, name)
	answer := u.inputs.answers[name]
	if answer == nil {
		return // not asked yet: the name stands in Result.ExternalNames
	}
	if answer.Err != "" {
		message := fmt.Sprintf("%q does not resolve: %s; its paths answer 503; write a name that the DNS servers (dns.servers) resolve: /etc/hosts is not read",
			name, answer.Err)
		if key, certain := snapshot.ServiceOfName(name); certain {
			message = fmt.Sprintf("%q names Service %s, which does not exist; its paths answer 503; create it, in a namespace that headgate reads, or correct the name", name, key)
		}
		if len(answer.Addresses) > 0 {
			message = fmt.Sprintf("%q does not resolve any more: %s; the last good addresses stay in use", name, answer.Err)
		}
		u.noteService(problem.UnresolvedExternalName, message)
		if p := &u.problems[len(u.problems)-1]; len(answer.Addresses) > 0 {
			*p = p.AsWarning().WithEffect(problem.LastGood)
		}
	}
	u.addExternal(answer.Addresses, port)
}

func (u *upstreamBuild) addExternal(addresses []netip.Addr, port uint16) {
	refused := refusals{}
	for _, a := range addresses {
		if !u.ref.takes(a) {
			continue
		}
		own := u.ref.own && u.refuse.IsEdge(a)
		if why := u.refuse.RefuseAt(netip.AddrPortFrom(a, port)); why != reach.Allowed && !own {
			refused[a] = why
			continue
		}
		u.addPeer(model.Peer{Address: netip.AddrPortFrom(a.Unmap(), port), Weight: 1})
	}
	if message := refused.message(); message != "" {
		u.noteService(problem.AddressRefused, message)
	}
}

func (u *upstreamBuild) noteService(reason problem.Reason, message string) {
	u.problems = append(u.problems, problem.New(problem.ObjectOf("Service", &u.service.Meta), "spec.externalName", reason, message))
}
