package framework

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/gateways"
	"headgate/migrate/report"
)

// This file builds the Gateways of a migration's output, and attaches the routes to them. A route r names its Gateways in two ways:
//   - r.On lists the listeners that must be generated for it, such as HTTPS on port 443 for a converted Ingress.
//   - r.Parents holds its parentRefs. A copied route has them from the start, and a route with r.On gets them in generateListeners.

// If a migration produces several Gateways, each one needs its own address, because a private Gateway would become public on a shared
// one. Such a Gateway gets the annotation PoolAnnotation with the value Pool, which requests an address from the pool of that name.
const (
	PoolAnnotation = snapshot.ServicePrefix + "address-pool"
	Pool           = "gateways"
)

// Gateway is a Gateway in the migration's output. It is either a copy of an input Gateway, or generated for routes that had none, such
// as converted Ingresses.
type Gateway struct {
	// Source is the original object, or nil for a generated Gateway.
	Source          *Object
	Namespace, Name string
	Spec            gatewayv1.GatewaySpec
	// DefaultCertificate serves the hosts that have no certificate of their own.
	DefaultCertificate snapshot.Key
	Policies           []*Policy
	From               []Field
	Annotations        map[string]string
	// Closed is set by the framework if a setting that may restrict all routes could not be converted. The Gateway then references
	// ClosedPolicy, an EdgePolicy that deliberately does not exist, so that routes that are added later fail closed too.
	Closed bool

	label          string // tells generated Gateways apart, such as "internal"; "" for the main one
	listenerSets   []*Object
	listenersBySet map[*Object][]gatewayv1.Listener
	layout         gateways.Layout // collects the listeners of a generated Gateway, and later writes its manifests
	routes         []*Route
	checks         []gatewayCheck
	// warnings holds one function for each check that cannot be fully enforced. It is called later, and adds a warning to the report.
	warnings []func()
	// addresses are the addresses that the user has chosen with --gateway-address.
	addresses []netip.Addr
	// certificateByListener holds the certificate of each generated listener, by port, protocol and host.
	certificateByListener map[string]snapshot.Key
}

func (g *Gateway) isGenerated() bool { return g.Source == nil }

// Gateway returns the generated Gateway with the given label, and creates it on first use. The label "" selects the main Gateway, and a
// label such as "internal" selects a further one. A Gateway appears in the output only if it gets a route.
func (c *Conversion) Gateway(label string) *Gateway { return c.ensureGateway(label) }

func (c *Conversion) ensureGateway(label string) *Gateway {
	at := slices.IndexFunc(c.gateways, func(g *Gateway) bool { return g.isGenerated() && g.label == label })
	if at >= 0 {
		return c.gateways[at]
	}
	g := &Gateway{
		label: label, Namespace: c.options.Gateway.Namespace, Name: cmp.Or(c.options.Gateway.Name, c.product.Command),
		Annotations: map[string]string{}, certificateByListener: map[string]snapshot.Key{},
	}
	if label != "" {
		g.Name += "-" + label
	}
	c.gateways = append(c.gateways, g)
	return g
}

func (c *Conversion) Gateways() []*Gateway { return slices.Clone(c.gateways) }

// The caller may modify the returned listeners.
func (g *Gateway) ListenersOf(r *Route, ref gatewayv1.ParentReference) []gatewayv1.Listener {
	for _, set := range g.listenerSets {
		if parentRefKind(ref) == set.Kind && string(ref.Name) == set.Name && r.parentRefNamespace(ref) == set.Namespace {
			return g.listenersBySet[set]
		}
	}
	return g.Spec.Listeners
}

func parentRefKind(ref gatewayv1.ParentReference) string {
	if ref.Kind == nil {
		return "Gateway"
	}
	return string(*ref.Kind)
}

func (r *Route) parentRefNamespace(ref gatewayv1.ParentReference) string {
	if ref.Namespace == nil {
		return r.Source.Namespace
	}
	return string(*ref.Namespace)
}

// attachRoutes chooses the final names of the Gateways, and points the parentRefs of all routes to them.
func (c *Conversion) attachRoutes() {
	c.dropRefusedListeners()
	c.deleteRoutes(func(r *Route) bool {
		attachesToNothing := len(r.On) == 0 && len(r.Parents) == 0
		return len(r.Rules) == 0 || attachesToNothing
	})
	c.createGateways()
	// A copied Gateway or ListenerSet may need another name than its original, because both will exist in the cluster. renamed maps each
	// original to the name of its copy.
	renamed := map[*Object]string{}
	for _, g := range c.gateways {
		g.Name = c.reserveUnusedName(objectID{snapshot.GatewayGroup, "Gateway", g.Namespace, g.Name})
		g.layout.Key = snapshot.Key{Namespace: g.Namespace, Name: g.Name}
		renamed[g.Source] = g.Name // A generated Gateway has no original. It adds a harmless entry with the key nil.
		for _, set := range g.listenerSets {
			renamed[set] = c.reserveUnusedName(objectID{set.Group, set.Kind, set.Namespace, set.Name})
		}
	}
	for _, r := range c.routes {
		for i, ref := range r.Parents {
			if o := c.Find(parentRefKind(ref), r.parentRefNamespace(ref), string(ref.Name)); o != nil {
				r.Parents[i].Name = gatewayv1.ObjectName(renamed[o])
			}
		}
	}
	maps.Copy(c.renamed, renamed)
	c.generateListeners()
}

func (c *Conversion) reserveUnusedName(wanted objectID) string {
	name, _ := c.reserveName(wanted, nil)
	return name
}

func (c *Conversion) generateListeners() {
	// Three passes are needed. The first adds the listeners with their own certificate or without one. The second adds a listener with the
	// default certificate for each host that is still not covered. The third attaches the routes, once all listeners exist.
	c.eachListener(c.addListener)
	c.eachListener(c.addDefaultListener)
	c.eachListener(func(r *Route, l Listener, host string, g *Gateway) {
		ref := g.layout.Attach(l.Port, l.Protocol, host, r.Source.Namespace)
		// The references contain pointers, so compare them as JSON.
		equalsRef := func(other gatewayv1.ParentReference) bool {
			return report.CompactJSON(other) == report.CompactJSON(ref)
		}
		if !slices.ContainsFunc(r.Parents, equalsRef) {
			r.Parents = append(r.Parents, *ref)
			r.Gateways = append(r.Gateways, g)
		}
	})
	for _, r := range c.routes {
		for _, g := range r.Gateways {
			g.routes = append(g.routes, r)
		}
	}
	c.gateways = slices.DeleteFunc(c.gateways, func(g *Gateway) bool { return g.isGenerated() && len(g.routes) == 0 })
}

// forgetListeners undoes generateListeners, so that generateListeners can run again for fewer routes. An in-place migration needs that: it
// lets headgate serve some input objects unchanged, and those need no generated listeners.
func (c *Conversion) forgetListeners() {
	// addDefaultListener may have asked the user to create a default certificate. Remove that step from the migration plan. If several
	// products are migrated, the step stays, because another product may need it.
	c.Steps = slices.DeleteFunc(c.Steps, func(s report.Step) bool { return s.Text == defaultCertificateStepText && len(c.Products) == 1 })
	for _, g := range c.gateways {
		g.routes = nil
		g.layout = gateways.Layout{Key: g.layout.Key}
		clear(g.certificateByListener)
		if g.DefaultCertificate == g.placeholderCertificate() {
			g.DefaultCertificate = snapshot.Key{}
		}
	}
	for _, r := range c.routes {
		// Detach the route from the generated Gateways. r.Parents and r.Gateways are parallel lists, in which the generated Gateways come last.
		if first := slices.IndexFunc(r.Gateways, (*Gateway).isGenerated); first >= 0 {
			r.Parents = r.Parents[:first]
			r.Gateways = r.Gateways[:first]
		}
	}
}

const defaultCertificateStepText = "Create a default certificate for the hostnames that have none. " +
	"A Gateway listener does not fall back to a self-signed certificate."

// placeholderCertificate is the Secret that the plan asks for if the Gateway needs a default certificate, and the input has none.
func (g *Gateway) placeholderCertificate() snapshot.Key {
	return snapshot.Key{Namespace: g.Namespace, Name: "default-certificate"}
}

func (c *Conversion) createGateways() {
	for _, r := range c.routes {
		for _, l := range r.On {
			c.ensureGateway(l.Gateway)
		}
	}
}

// TLS needs one per hostname; other protocols need only one, with the host "".
func (c *Conversion) eachListener(visit func(r *Route, l Listener, host string, g *Gateway)) {
	for _, r := range c.routes {
		for _, l := range r.On {
			hosts := r.Hostnames
			if len(hosts) == 0 || !usesTLS(l) {
				hosts = []string{""}
			}
			for _, host := range hosts {
				visit(r, l, host, c.Gateway(l.Gateway))
			}
		}
	}
}

func usesTLS(l Listener) bool {
	return l.Protocol == gatewayv1.HTTPSProtocolType || l.Protocol == gatewayv1.TLSProtocolType
}

// A TLS listener that has neither a Secret nor an ACME certificate is left to addDefaultListener.
func (c *Conversion) addListener(r *Route, l Listener, host string, g *Gateway) {
	switch {
	case !usesTLS(l):
		g.layout.Listen(l.Port, l.Protocol, "", nil)
	case l.Passthrough:
		g.layout.Listen(l.Port, l.Protocol, host, gateways.Passthrough())
	case l.Secret.Name != "":
		// A listener has one certificate, so the first Secret for a port, protocol and host wins.
		listenerKey := fmt.Sprint(l.Port, l.Protocol, host)
		g.certificateByListener[listenerKey] = cmp.Or(g.certificateByListener[listenerKey], l.Secret)
		if g.certificateByListener[listenerKey] != l.Secret {
			r.Source.Get("metadata.name").Differs(
				"Secret %s is not used, because the same listener already has the certificate %s from another route",
				l.Secret, g.certificateByListener[listenerKey])
		}
		g.layout.Listen(l.Port, l.Protocol, host, terminateTLS(l.Protocol, l.Secret))
	case l.ACME && host != "":
		if !c.tryEnableACME() {
			r.Source.Get("metadata.name").
				Differs("it gets the default certificate, because ACME needs a valid email address; give --set acme.email=ADDRESS")
			return
		}
		c.requestCertificate(r.Source.Get(wholeObjectPath), host, l.Wildcard)
		g.layout.Listen(l.Port, l.Protocol, host, nil) // without a Secret, because ACME provides the certificate
	}
}

func (c *Conversion) requestCertificate(from Field, host, wildcard string) {
	const remedy = "pass your DNS provider with --set acme.dns.acmeSh.provider=dns_NAME --set acme.dns.acmeSh.credentialsFile=FILE, " +
		"and convert again (docs/applications/wildcard-certificates.md)"
	if strings.HasPrefix(host, "*") {
		c.RequestSettingOr(from, "acme.wildcards", host, func() {
			from.Differs("it gets no certificate, because headgate cannot order %s; %s", host, remedy)
		})
		return
	}
	c.RequestSetting(from, "acme.domains", host)
	if wildcard != "" {
		c.RequestSettingOr(from, "acme.wildcards", wildcard, func() {
			from.Differs("headgate cannot order %s, and would order a certificate for each hostname instead, "+
				"so the hostnames would become public in the CA's logs, for good; to avoid that, %s", wildcard, remedy)
		})
	}
}

func (c *Conversion) tryEnableACME() bool {
	email := c.settings["acme.email"] // the address in the old gateway's configuration
	if email == nil {
		email = &settingRequest{values: []string{"missing"}} // deliberately not a valid address
	}
	// Set prefers an address that the user has given with --set, and reports whether the address that it ends up with is valid.
	return c.options.Set("acme.email", email.from.origin(), email.values...)
}

// For the protocol TLS, the CRD requires an explicit mode.
func terminateTLS(protocol gatewayv1.ProtocolType, secret snapshot.Key) *gatewayv1.ListenerTLSConfig {
	tls := gateways.Terminate(secret)
	if protocol == gatewayv1.TLSProtocolType {
		tls.Mode = new(gatewayv1.TLSModeTerminate)
	}
	return tls
}

func (c *Conversion) addDefaultListener(_ *Route, l Listener, host string, g *Gateway) {
	if g.layout.Covers(l.Port, l.Protocol, host) {
		return
	}
	if g.DefaultCertificate.Name == "" {
		g.DefaultCertificate = g.placeholderCertificate()
		c.AddPlanStep(defaultCertificateStepText,
			report.Kubectl(g.Namespace, "create", "secret", "tls", g.DefaultCertificate.Name, "--cert", "CERTIFICATE", "--key", "KEY"))
	}
	// Only HTTPS gets a catch-all listener without a hostname. A listener with the protocol TLS may share the port, and only one listener on a
	// port can omit the hostname.
	if l.Protocol == gatewayv1.HTTPSProtocolType {
		host = ""
	}
	g.layout.Listen(l.Port, l.Protocol, host, terminateTLS(l.Protocol, g.DefaultCertificate))
}

func (c *Conversion) writeGateway(g *Gateway) {
	g.Spec.GatewayClassName = gatewayv1.ObjectName(c.options.GatewayClass)
	add := func(kind, namespace, name string, spec any) *Manifest {
		if kind == "ReferenceGrant" {
			name = c.reserveUnusedName(objectID{snapshot.GatewayGroup, kind, namespace, name})
		}
		m := newManifest(g.Source, gatewayAPI, objectID{snapshot.GatewayGroup, kind, namespace, name}, Map{"spec": spec})
		if g.isGenerated() {
			m.Annotations[FromAnnotation] = c.product.Name
		}
		c.Manifests = append(c.Manifests, m)
		return m
	}
	gatewayIndex := len(c.Manifests)
	if g.isGenerated() {
		g.layout.Write(g.Spec, func(kind, namespace, name string, spec any) { add(kind, namespace, name, spec) })
	} else {
		add("Gateway", g.Namespace, g.Name, g.Spec)
	}
	gatewayManifest := c.Manifests[gatewayIndex]
	c.inheritMetadata(gatewayManifest, g.Source)
	maps.Copy(gatewayManifest.Annotations, g.Annotations)
	if g.Closed {
		gatewayManifest.appendToAnnotation(policiesAnnotation, ClosedPolicy)
	}
	c.annotatePolicies(gatewayManifest, g.Policies, sourcesOf(g.routes))
	c.annotateReplaced(gatewayManifest, g.From, g.Policies)
	c.withholdAddresses(gatewayManifest)
	c.assignAddresses(gatewayManifest, g)
	gatewayManifest.Routes = sourcesOf(g.routes)
	for _, set := range g.listenerSets {
		spec := ToMap(set.Key("spec").value)
		spec["listeners"] = g.listenersBySet[set]
		spec["parentRef"] = Map{"namespace": g.Namespace, "name": g.Name}
		setManifest := add(set.Kind, set.Namespace, c.renamed[set], spec)
		c.inheritMetadata(setManifest, set)
	}
	// The edge hosts, which run headgate, use some ports themselves, such as 22 for SSH. If the Gateway or one of its ListenerSets has such
	// a port, the Gateway needs an address of its own.
	for _, part := range c.Manifests[gatewayIndex:] {
		gatewayManifest.WhyOwnAddress = cmp.Or(gatewayManifest.WhyOwnAddress, c.whyOwnAddress(part))
	}
}

func sourcesOf(routes []*Route) (all []*Object) {
	for _, r := range routes {
		all = append(all, r.Source)
	}
	return slices.Compact(all)
}

// withholdAddresses removes the address requests and DNS names from a copied Gateway. The original Gateway is still serving on those
// addresses, so the copy must not ask for them too. With --take-over, the copy keeps them.
func (c *Conversion) withholdAddresses(m *Manifest) {
	spec, _ := m.Body["spec"].(Map)
	infrastructure, _ := spec["infrastructure"].(Map)
	infrastructureAnnotations, _ := infrastructure["annotations"].(Map)
	infrastructureLabels, _ := infrastructure["labels"].(Map)
	delete(infrastructure, "parametersRef") // It refers to settings of the old gateway.
	names := slices.Collect(maps.Keys(infrastructureAnnotations))
	names = slices.AppendSeq(names, maps.Keys(infrastructureLabels))
	names = slices.AppendSeq(names, maps.Keys(m.Annotations))
	requestsAddress := spec["addresses"] != nil || slices.ContainsFunc(names, snapshot.AsksForAddress)
	c.HasAddresses = c.HasAddresses || requestsAddress
	m.requestsAddress = requestsAddress && c.options.TakeOver
	if !c.options.TakeOver {
		delete(spec, "addresses")
		maps.DeleteFunc(m.Annotations, func(name, _ string) bool { return snapshot.AsksForAddress(name) })
		maps.DeleteFunc(infrastructureAnnotations, func(name string, _ any) bool {
			return snapshot.AsksForAddress(name) || strings.HasPrefix(name, "external-dns")
		})
		maps.DeleteFunc(infrastructureLabels, func(name string, _ any) bool { return snapshot.AsksForAddress(name) })
	}
	maps.DeleteFunc(infrastructure, func(_ string, part any) bool { return report.CompactJSON(part) == "{}" })
	if len(infrastructure) == 0 {
		delete(spec, "infrastructure")
	}
}
