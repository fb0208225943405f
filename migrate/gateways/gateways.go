// Package gateways helps the converters to generate a Gateway for routes that had none, such as converted Ingresses. It chooses the
// listeners, and adds the ListenerSets and ReferenceGrants that they need. It does no I/O.
package gateways

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
)

// The limits of the CRDs: listeners per Gateway or ListenerSet, and targets per ReferenceGrant.
const (
	maxListeners       = 64
	maxTargetsPerGrant = 16
)

// Layout builds one Gateway. Add all listeners with Listen, then attach the routes with Attach, and finally call Write.
type Layout struct {
	Key snapshot.Key
	// listeners holds all listeners. The first maxListeners go into the Gateway, and the rest into ListenerSets.
	listeners       []gatewayv1.Listener
	routeNamespaces [][]string       // for each listener, the namespaces of its routes
	byHostname      map[string][]int // positions in listeners; "*" stands for a listener without a hostname
	names           map[string]bool
}

// Label makes a hostname usable in the name of a listener or object. "*.a.test" becomes "wildcard.a.test", and "" becomes "any-host".
func Label(host string) string { return cmp.Or(strings.Replace(host, "*", "wildcard", 1), "any-host") }

// Passthrough returns the TLS settings of a listener that leaves the handshake to its backends.
func Passthrough() *gatewayv1.ListenerTLSConfig {
	return &gatewayv1.ListenerTLSConfig{Mode: new(gatewayv1.TLSModePassthrough)}
}

// Terminate returns the TLS settings of a listener that terminates TLS with the certificate in a Secret.
func Terminate(secret snapshot.Key) *gatewayv1.ListenerTLSConfig {
	return &gatewayv1.ListenerTLSConfig{CertificateRefs: []gatewayv1.SecretObjectReference{
		{Namespace: new(gatewayv1.Namespace(secret.Namespace)), Name: gatewayv1.ObjectName(secret.Name)},
	}}
}

func hostOf(l gatewayv1.Listener) string {
	if l.Hostname == nil {
		return ""
	}
	return string(*l.Hostname)
}

func (layout *Layout) Listen(port int, protocol gatewayv1.ProtocolType, host string, tls *gatewayv1.ListenerTLSConfig) {
	// find may also return a wildcard listener that covers the host. Only a listener for exactly this host counts as a duplicate.
	if at := layout.find(port, protocol, host); at >= 0 && hostOf(layout.listeners[at]) == host {
		return
	}
	l := gatewayv1.Listener{Name: layout.listenerName(port, protocol, host), Port: gatewayv1.PortNumber(port), Protocol: protocol, TLS: tls}
	if host != "" {
		l.Hostname = new(gatewayv1.Hostname(host))
	}
	if layout.names == nil {
		layout.names, layout.byHostname = map[string]bool{}, map[string][]int{}
	}
	hostname := cmp.Or(host, "*")
	layout.names[string(l.Name)], layout.byHostname[hostname] = true, append(layout.byHostname[hostname], len(layout.listeners))
	layout.listeners = append(layout.listeners, l)
	layout.routeNamespaces = append(layout.routeNamespaces, nil)
}

func (layout *Layout) listenerName(port int, protocol gatewayv1.ProtocolType, host string) gatewayv1.SectionName {
	if port == 80 && protocol == gatewayv1.HTTPProtocolType && !layout.names["http"] {
		return "http"
	}
	usesTLS := protocol == gatewayv1.HTTPSProtocolType || protocol == gatewayv1.TLSProtocolType
	if port == 443 && usesTLS && !layout.names[Label(host)] {
		return gatewayv1.SectionName(Label(host))
	}
	name := fmt.Sprintf("%s-%d", strings.ToLower(string(protocol)), port)
	if host != "" {
		name += "-" + Label(host)
	}
	return gatewayv1.SectionName(name)
}

func (layout *Layout) Covers(port int, protocol gatewayv1.ProtocolType, host string) bool {
	return layout.find(port, protocol, host) >= 0
}

// The protocol "" matches every protocol.
func (layout *Layout) find(port int, protocol gatewayv1.ProtocolType, host string) int {
	patterns := []string{host}
	for start := range len(host) + 1 { // the longest wildcard first
		patterns = append(patterns, "*"+host[start:])
	}
	for _, pattern := range patterns {
		for _, i := range layout.byHostname[pattern] {
			if l := layout.listeners[i]; int(l.Port) == port && (protocol == "" || l.Protocol == protocol) {
				return i
			}
		}
	}
	return -1
}

// Attach allows routes from the namespaces on the listener that serves a host and port. It returns a parent reference to that
// listener, or nil if there is none.
func (layout *Layout) Attach(port int, protocol gatewayv1.ProtocolType, host string, namespaces ...string) *gatewayv1.ParentReference {
	i := layout.find(port, protocol, host)
	if i < 0 {
		return nil
	}
	layout.routeNamespaces[i] = append(layout.routeNamespaces[i], namespaces...)
	ref := &gatewayv1.ParentReference{
		Namespace: new(gatewayv1.Namespace(layout.Key.Namespace)), Name: gatewayv1.ObjectName(layout.parentName(i)),
		SectionName: new(layout.listeners[i].Name),
	}
	if i >= maxListeners {
		ref.Kind = new(gatewayv1.Kind("ListenerSet"))
	}
	return ref
}

func (layout *Layout) parentName(i int) string {
	if i < maxListeners {
		return layout.Key.Name
	}
	return fmt.Sprintf("%s-%d", layout.Key.Name, i/maxListeners)
}

func (layout *Layout) allowedRoutes(namespaces []string) *gatewayv1.AllowedRoutes {
	namespaces = slices.Compact(slices.Sorted(slices.Values(namespaces)))
	onlyOwnNamespace := len(namespaces) == 1 && namespaces[0] == layout.Key.Namespace
	if len(namespaces) == 0 || onlyOwnNamespace {
		return nil
	}
	return &gatewayv1.AllowedRoutes{Namespaces: &gatewayv1.RouteNamespaces{
		From: new(gatewayv1.NamespacesFromSelector),
		Selector: &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{
			{Key: corev1.LabelMetadataName, Operator: metav1.LabelSelectorOpIn, Values: namespaces},
		}},
	}}
}

func (layout *Layout) secretsInOtherNamespaces() map[string][]string {
	secrets := map[string][]string{}
	for _, l := range layout.listeners {
		if l.TLS == nil {
			continue
		}
		for _, ref := range l.TLS.CertificateRefs {
			namespace, name := string(*ref.Namespace), string(ref.Name)
			if namespace != layout.Key.Namespace && !slices.Contains(secrets[namespace], name) {
				secrets[namespace] = append(secrets[namespace], name)
			}
		}
	}
	return secrets
}

func (layout *Layout) Write(spec gatewayv1.GatewaySpec, add func(kind, namespace, name string, spec any)) {
	secrets := layout.secretsInOtherNamespaces()
	for i := range layout.listeners {
		layout.listeners[i].AllowedRoutes = layout.allowedRoutes(layout.routeNamespaces[i])
	}
	spec.Listeners = layout.listeners[:min(len(layout.listeners), maxListeners)]
	referringKinds := []string{"Gateway"}
	if len(layout.listeners) > maxListeners {
		spec.AllowedListeners = &gatewayv1.AllowedListeners{Namespaces: &gatewayv1.ListenerNamespaces{From: new(gatewayv1.NamespacesFromSame)}}
		referringKinds = append(referringKinds, "ListenerSet")
	}
	add("Gateway", layout.Key.Namespace, layout.Key.Name, spec)
	for i := maxListeners; i < len(layout.listeners); i += maxListeners {
		set := gatewayv1.ListenerSetSpec{ParentRef: gatewayv1.ParentGatewayReference{Name: gatewayv1.ObjectName(layout.Key.Name)}}
		for _, l := range layout.listeners[i:min(len(layout.listeners), i+maxListeners)] {
			set.Listeners = append(set.Listeners, gatewayv1.ListenerEntry(l))
		}
		add("ListenerSet", layout.Key.Namespace, layout.parentName(i), set)
	}
	for _, namespace := range slices.Sorted(maps.Keys(secrets)) {
		for _, grant := range Grants(referringKinds, layout.Key.Namespace, "Secret", secrets[namespace]) {
			add("ReferenceGrant", namespace, layout.Key.Name+"-certificates", grant)
		}
	}
}

// Grants returns ReferenceGrants that let objects of fromKinds in fromNamespace refer to the named objects of toKind, a kind of the
// core API group.
func Grants(fromKinds []string, fromNamespace, toKind string, toNames []string) (all []gatewayv1.ReferenceGrantSpec) {
	for names := range slices.Chunk(toNames, maxTargetsPerGrant) {
		var spec gatewayv1.ReferenceGrantSpec
		for _, kind := range fromKinds {
			spec.From = append(spec.From, gatewayv1.ReferenceGrantFrom{
				Group: gatewayv1.GroupName, Kind: gatewayv1.Kind(kind), Namespace: gatewayv1.Namespace(fromNamespace),
			})
		}
		for _, name := range names {
			spec.To = append(spec.To, gatewayv1.ReferenceGrantTo{Kind: gatewayv1.Kind(toKind), Name: new(gatewayv1.ObjectName(name))})
		}
		all = append(all, spec)
	}
	return all
}
