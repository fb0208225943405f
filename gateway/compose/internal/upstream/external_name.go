package upstream

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/foreign"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// This file finds the peers (backend addresses) of an upstream whose Service has the type ExternalName.
//
// The build does no DNS lookups. It adds a name to u.dnsNames, the daemon resolves it, and a later build finds the result in
// Inputs.Resolutions.

// A name such as "web.shop" could also be a public domain, so it means the Service only if DNS says that no such domain exists.
func (st *Stage) ServiceMeantBy(name string) (snapshot.Key, bool) {
	return snapshot.ServiceForDNSName(name, st.Inputs.Resolutions[name])
}

// followAliases follows ExternalName Services ("aliases") that point to other Services of the cluster, because the edge host's DNS cannot
// resolve such names. It changes u.service and u.ref, the Service and port from which the upstream is being built.
//
// The upstream keeps its ID, so its peers still count against the quota of the namespace blog. If the target may not be used, u.service
// becomes nil, and the upstream gets no peers.
func (u *upstreamBuild) followAliases() {
	if u.ref.isForURL() {
		return
	}
	for u.service != nil && u.service.Type == snapshot.ServiceExternalName {
		externalName := u.service.ExternalHost()
		targetKey, isService := u.ServiceMeantBy(externalName)
		// Never follow an alias to the Service of headgate's dashboard.
		if !isService || targetKey == u.Options.Dashboard.Service {
			return
		}
		granted := u.checkAliasGrant(targetKey)
		if !granted {
			u.keepResolvingIfAmbiguous(externalName)
			u.service = nil
			return
		}
		u.followedServices = append(u.followedServices, targetKey) // Rebuild when the target changes or appears.
		target := u.Inputs.Services[targetKey]
		if target == nil {
			return // u.service stays the alias. Its name is then looked up in DNS, and addExternalNamePeers reports the failure.
		}
		u.keepResolvingIfAmbiguous(externalName)
		port, reason, why := u.checkAliasTarget(target)
		if why != "" {
			u.reportExternalName(reason, why+"; until then its paths return 503")
			u.service = nil
			return
		}
		// Keep the alias's load-balancing annotations. In a chain a -> b -> target, those of a must win over those of b. Later elements of
		// u.aliasSettings override earlier ones, so insert each further alias at the front.
		u.aliasSettings = slices.Insert(u.aliasSettings, 0, u.ServiceAnnotations[u.service.Key])
		u.service = target
		u.ref.Service = targetKey
		u.ref.Port = port
	}
}

// keepResolvingIfAmbiguous has the daemon keep resolving an ambiguous name such as "web.shop". If that domain appears in DNS later,
// the name stops meaning a Service, and the upstream must be rebuilt.
func (u *upstreamBuild) keepResolvingIfAmbiguous(name string) {
	if _, isCertainlyService := snapshot.ServiceOfName(name); !isCertainlyService {
		u.dnsNames = append(u.dnsNames, name)
	}
}

func (u *upstreamBuild) checkAliasGrant(target snapshot.Key) bool {
	if !u.Options.RequireReferenceGrants {
		return true
	}
	// Rebuild the upstream when the ReferenceGrants of the target's namespace change.
	u.followedServices = append(u.followedServices, core.KeyOfGrants(u.service.Namespace, target.Namespace))
	from := core.ExternalNameReferrer(u.service.Namespace)
	if u.Inputs.Granted(from, target) {
		return true
	}
	u.reportExternalName(problem.RefNotPermitted,
		core.MissingGrantMessage(target)+"; "+core.GrantAdvice(from, target)+"; until then its paths return 503")
	return false
}

// checkAliasTarget returns the port to use on the Service that an alias points to. If that Service cannot be used, the third result is the
// message of a problem, and the second is its reason code. Ignore the reason code if the message is "".
func (u *upstreamBuild) checkAliasTarget(target *snapshot.Service) (uint16, problem.Reason, string) {
	if len(u.aliasSettings) == snapshot.MaxAliases { // The list has one entry for each alias that has been followed.
		return 0, problem.InvalidExternalName, fmt.Sprintf(
			"more than %d Services of type ExternalName lead to one another; write the name of one that has endpoints", snapshot.MaxAliases)
	}
	// The target may have an annotation that tells another gateway product to protect it, for example with a login. headgate does not
	// enforce that annotation, so following the alias would expose the target.
	const wholeObject = ""
	unenforced := foreign.FirstFailClosed(foreign.OfService(target), wholeObject)
	if unenforced != nil && !snapshot.IgnoresForeign(target.Annotations) {
		return 0, problem.ClosedForProtection,
			fmt.Sprintf(`%s; write another name, or accept that risk with %s: "true" there`, unenforced.Why(), snapshot.IgnoreForeignAnnotation)
	}
	port, why := findPortOrTarget(target, claim.Backend{PortNumber: u.externalPort()}, u.ref.protocol())
	return port, problem.PortNotFound, why
}

func (u *upstreamBuild) externalPort() uint16 {
	if p := servicePort(u.service, u.ref.Port, u.ref.protocol()); p != nil && p.TargetNumber != 0 {
		return p.TargetNumber
	}
	return u.ref.Port
}

// externalTarget is where an external name leads. It never holds the pods behind an alias, whose use depends on grants and on the headers
// that the route removes.
type externalTarget struct {
	addresses []netip.Addr
	port      uint16
}

func (u *upstreamBuild) addExternalNamePeers() {
	u.hasExternalPeers = true
	port := u.externalPort()
	name := strings.TrimSuffix(u.service.ExternalName, ".")
	if a, err := netip.ParseAddr(name); err == nil {
		u.addAllowedAddresses([]netip.Addr{a}, port)
		return
	}
	host, err := model.ParseHostName(name)
	if err == nil && (host == model.AnyHost || host.Wildcard()) {
		err = fmt.Errorf("%w: %q names no single host; write a DNS name", model.ErrHostName, name)
	}
	if err != nil {
		u.reportExternalName(problem.InvalidExternalName, err.Error()+"; its paths return 503")
		return
	}
	name = string(host)
	u.dnsNames = append(u.dnsNames, name)
	resolution := u.Inputs.Resolutions[name]
	if resolution == nil {
		// The daemon has not resolved the name yet. If the Service had another name before, its addresses bridge the gap.
		u.addAllowedAddresses(u.previousExternal.addresses, u.previousExternal.port)
		return
	}
	if resolution.Err != "" {
		u.problems = append(u.problems, u.resolutionProblem(name, resolution.Err, resolution.Addresses))
	}
	u.addAllowedAddresses(resolution.Addresses, port)
}

func (u *upstreamBuild) resolutionProblem(name, dnsError string, lastGoodAddresses []netip.Addr) problem.Problem {
	if len(lastGoodAddresses) > 0 {
		message := fmt.Sprintf("%q does not resolve any more: %s; the last good addresses stay in use", name, dnsError)
		return u.externalNameProblem(problem.UnresolvedExternalName, message).AsWarning().WithEffect(problem.LastGood)
	}
	if key, isCertainlyService := snapshot.ServiceOfName(name); isCertainlyService {
		message := fmt.Sprintf("%q names Service %s, which does not exist; its paths return 503; "+
			"create it, in a namespace that headgate reads, or correct the name", name, key)
		return u.externalNameProblem(problem.UnresolvedExternalName, message)
	}
	message := fmt.Sprintf("%q does not resolve: %s; its paths return 503; "+
		"write a name that the DNS servers (dns.servers) resolve: /etc/hosts is not read",
		name, dnsError)
	return u.externalNameProblem(problem.UnresolvedExternalName, message)
}

func (u *upstreamBuild) addAllowedAddresses(addresses []netip.Addr, port uint16) {
	u.external = externalTarget{addresses, port}
	refused := Refusals{}
	for _, address := range addresses {
		if !u.ref.acceptsFamily(address) {
			continue
		}
		// The gateway's own addresses are normally denied. But the upstream of a URL, such as an identity provider's, may have permission to
		// point back at the gateway. Two kinds of denied address are then accepted:
		//   - An address at which clients reach the gateway (IsEdge).
		//   - An IP address that is written in the URL itself. It is then the address of a listener, and may even be a loopback address.
		isOwnGateway := false
		if u.ref.MayPointToGateway {
			urlHost := u.ref.Service.Name // An upstream for a URL stores the URL's host in place of a Service's name.
			isOwnGateway = u.DeniedAddresses.IsEdge(address) || urlHost == address.String()
		}
		why := u.DeniedAddresses.WhyEndpointRefused(netip.AddrPortFrom(address, port))
		if why != reach.Allowed && !isOwnGateway {
			refused[address] = why
			continue
		}
		u.addPeer(model.Peer{Address: netip.AddrPortFrom(address.Unmap(), port), Weight: 1})
	}
	if message := refused.Message(); message != "" {
		u.reportExternalName(problem.AddressRefused, message)
	}
}

func (u *upstreamBuild) reportExternalName(reason problem.Reason, message string) {
	u.problems = append(u.problems, u.externalNameProblem(reason, message))
}

func (u *upstreamBuild) externalNameProblem(reason problem.Reason, message string) problem.Problem {
	return problem.New(problem.ObjectOf("Service", &u.service.Meta), "spec.externalName", reason, message)
}
