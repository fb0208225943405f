package ingresses

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// The limits of the CRDs for one object.
const (
	maxListeners = 64
	maxRules     = 16
	maxGranted   = 16
)

func (h *host) label() string {
	if h.name == model.AnyHost {
		return "any-host"
	}
	return strings.Replace(string(h.name), "*", "wildcard", 1)
}

// addListeners makes one listener for HTTP, and one for each host with TLS.
func (t *translation) addListeners(hosts []*host) {
	t.listeners = []gatewayv1.Listener{{Name: "http", Port: 80, Protocol: gatewayv1.HTTPProtocolType, AllowedRoutes: t.allowed(hosts)}}
	for _, h := range hosts {
		l := gatewayv1.Listener{Name: gatewayv1.SectionName(h.label()), Port: 443}
		switch {
		case h.passed != nil:
			l.Protocol, l.TLS = gatewayv1.TLSProtocolType, &gatewayv1.ListenerTLSConfig{Mode: new(gatewayv1.TLSModePassthrough)}
		case h.tls != nil:
			l.Protocol, l.TLS = gatewayv1.HTTPSProtocolType, t.termination(h)
		default:
			continue
		}
		if h.name != model.AnyHost {
			l.Hostname = new(gatewayv1.Hostname(h.name))
		}
		t.listeners = append(t.listeners, l)
	}
	t.shareListeners(hosts)
}

// shareListeners gives each host the listener that its name selects on port 443. For a host without TLS that may be the one of a
// wildcard, whose rules would otherwise serve it there.
func (t *translation) shareListeners(hosts []*host) {
	users := map[int][]*host{}
	for _, h := range hosts {
		best, longest := 0, -1
		for i, l := range t.listeners[1:] {
			name := "*"
			if l.Hostname != nil {
				name = string(*l.Hostname)
			}
			if name == string(h.name) {
				best = i + 1
				break
			}
			if name[0] == '*' && strings.HasSuffix(string(h.name), name[1:]) && len(name) > longest {
				best, longest = i+1, len(name)
			}
		}
		if best > 0 {
			h.listener, users[best] = new(t.parent(best)), append(users[best], h)
		}
	}
	for i, of := range users {
		t.listeners[i].AllowedRoutes = t.allowed(of)
	}
}

func (t *translation) termination(h *host) *gatewayv1.ListenerTLSConfig {
	if h.secret.Name == "" {
		h.secret = snapshot.Key{Namespace: t.Gateway.Namespace, Name: "default-certificate"}
		report(&t.Lost, h.tls, "a listener has no default certificate; create Secret %s", h.secret)
	}
	t.Notes = append(t.Notes, "routes send no Strict-Transport-Security header; a ResponseHeaderModifier can set it")
	return &gatewayv1.ListenerTLSConfig{CertificateRefs: []gatewayv1.SecretObjectReference{
		{Namespace: new(gatewayv1.Namespace(h.secret.Namespace)), Name: gatewayv1.ObjectName(h.secret.Name)},
	}}
}

// allowed admits the namespaces that have paths on the hosts.
func (t *translation) allowed(hosts []*host) *gatewayv1.AllowedRoutes {
	namespaces := map[string]bool{}
	for _, h := range hosts {
		for _, p := range h.paths {
			namespaces[p.of.Meta.Namespace] = true
		}
	}
	if len(namespaces) == 0 || len(namespaces) == 1 && namespaces[t.Gateway.Namespace] {
		return nil
	}
	return &gatewayv1.AllowedRoutes{Namespaces: &gatewayv1.RouteNamespaces{
		From: new(gatewayv1.NamespacesFromSelector),
		Selector: &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{
			{Key: corev1.LabelMetadataName, Operator: metav1.LabelSelectorOpIn, Values: slices.Sorted(maps.Keys(namespaces))},
		}},
	}}
}

// parent refers to the i-th listener.
func (t *translation) parent(i int) gatewayv1.ParentReference {
	ref := gatewayv1.ParentReference{
		Namespace: new(gatewayv1.Namespace(t.Gateway.Namespace)), Name: gatewayv1.ObjectName(t.Gateway.Name), SectionName: new(t.listeners[i].Name),
	}
	if i >= maxListeners {
		ref.Kind, ref.Name = new(gatewayv1.Kind("ListenerSet")), gatewayv1.ObjectName(fmt.Sprintf("%s-%d", ref.Name, i/maxListeners))
	}
	return ref
}

func (t *translation) writeGateway() {
	spec := gatewayv1.GatewaySpec{GatewayClassName: gatewayv1.ObjectName(t.GatewayClass), Listeners: t.listeners[:min(len(t.listeners), maxListeners)]}
	from := []gatewayv1.ReferenceGrantFrom{{Group: gatewayv1.GroupName, Kind: "Gateway", Namespace: gatewayv1.Namespace(t.Gateway.Namespace)}}
	if len(t.listeners) > maxListeners {
		spec.AllowedListeners = &gatewayv1.AllowedListeners{Namespaces: &gatewayv1.ListenerNamespaces{From: new(gatewayv1.NamespacesFromSame)}}
		from = append(from, gatewayv1.ReferenceGrantFrom{Group: gatewayv1.GroupName, Kind: "ListenerSet", Namespace: from[0].Namespace})
	}
	t.Notes = append(t.Notes, "to try the routes, give the Gateway an address of its own: on an address of the Ingresses, they go first until they are deleted")
	t.add("Gateway", t.Gateway.Namespace, t.Gateway.Name, spec)
	for i := maxListeners; i < len(t.listeners); i += maxListeners {
		set := gatewayv1.ListenerSetSpec{ParentRef: gatewayv1.ParentGatewayReference{Name: gatewayv1.ObjectName(t.Gateway.Name)}}
		for _, l := range t.listeners[i:min(len(t.listeners), i+maxListeners)] {
			set.Listeners = append(set.Listeners, gatewayv1.ListenerEntry(l))
		}
		t.add("ListenerSet", t.Gateway.Namespace, string(t.parent(i).Name), set)
	}
	t.writeGrants(from)
}

func (t *translation) writeGrants(from []gatewayv1.ReferenceGrantFrom) {
	secrets := map[string][]gatewayv1.ObjectName{}
	for _, l := range t.listeners[1:] {
		for _, ref := range l.TLS.CertificateRefs {
			if namespace := string(*ref.Namespace); namespace != t.Gateway.Namespace && !slices.Contains(secrets[namespace], ref.Name) {
				secrets[namespace] = append(secrets[namespace], ref.Name)
			}
		}
	}
	for _, namespace := range slices.Sorted(maps.Keys(secrets)) {
		for names := range slices.Chunk(secrets[namespace], maxGranted) {
			spec := gatewayv1.ReferenceGrantSpec{From: from}
			for _, name := range names {
				spec.To = append(spec.To, gatewayv1.ReferenceGrantTo{Kind: "Secret", Name: &name})
			}
			t.add("ReferenceGrant", namespace, t.Gateway.Name+"-certificates", spec)
		}
	}
}
