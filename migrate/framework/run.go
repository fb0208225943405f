package framework

import (
	"cmp"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/foreign"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/migrate/netpol"
	"headgate/migrate/report"
)

// Options are the choices of the person who migrates.
type Options struct {
	// Gateway is the one that is made for routes that had none. Without a name it is called after its product.
	Gateway snapshot.Key
	// OwnNamespace is that of headgate.
	OwnNamespace string
	// GatewayClass is the class of all Gateways, and Controller its controllerName.
	GatewayClass, Controller string
	// IngressClass is the class of the Ingresses that headgate serves.
	IngressClass string
	// TakeOver gives the copies the addresses of the originals, and shows them to external-dns.
	TakeOver bool
	// InPlace is nil unless objects are to be served as they are, wherever that keeps their meaning.
	InPlace *InPlace
	// WithSecrets is set if the person has asked for the values of Secrets.
	WithSecrets bool
	// Listeners and HostPorts are those of the edge hosts.
	Listeners []model.Listener
	HostPorts []compose.HostPort
	// Members are the edge hosts, as in gossip.members.
	Members []string
	// Accepted are the causes that close no route and make none different.
	Accepted report.Accepted
	// Set writes a key of headgate.yaml, and reports whether the value is valid.
	Set func(key, origin string, values ...string) bool
}

// Result is what Convert has made.
type Result struct {
	// Products are those that were found.
	Products  []Product
	Manifests []*Manifest
	// Installations are those of all products.
	Installations []*Installation
	// Adoption is nil without Options.InPlace.
	Adoption *Adoption
	// Verdicts are by the objects that ask for routes.
	Verdicts map[*Object]*report.Route
	// Findings are those that no route lists.
	Findings []report.Finding
	Steps    []report.Step
	Services map[snapshot.Key]*ServiceChange
	Secrets  []Secret
	// Uncounted has the sources with a verdict that are no routes of applications, such as a Deployment that redirects.
	Uncounted map[*Object]bool
	// Others are the Ingresses and routes that none of the products serves.
	Others []*Object
	// HasAddresses is set if an original Gateway asks for an address.
	HasAddresses bool
	// WhyPool is "" unless a Gateway asks for Pool.
	WhyPool string
}

// run is what the conversions of all products share.
type run struct {
	Result
	in      *Input
	options Options
	// owners says which product serves an Ingress, a Gateway or a route.
	owners  map[*Object]*Conversion
	sources []*Object
	// names has the content of each object of the output, and renamed the names of the copies of parents.
	names    map[id]string
	renamed  map[*Object]string
	settings map[string]*wish
	grants   map[grant][][2]string // kind of route and name of Service

	networkPolicies *netpol.Policies

	// The rest is for Options.InPlace. sharesAddresses is the Gateway whose Ingresses are served on the shared addresses, or nil.
	sharesAddresses *Gateway
	redirects       redirectMode
	equivalents     map[claim.Key][]*Policy
	knownOriginals  *foreign.Originals
}

// Convert converts the objects of those products that the input shows. It changes the marks in the input, so call it once.
func Convert(in *Input, products []Product, o Options) *Result {
	r := &run{
		Result: Result{Verdicts: map[*Object]*report.Route{}, Uncounted: map[*Object]bool{}, Services: map[snapshot.Key]*ServiceChange{}},
		in:     in, options: o, owners: map[*Object]*Conversion{}, names: map[id]string{}, renamed: map[*Object]string{},
		settings: map[string]*wish{}, grants: map[grant][][2]string{}, equivalents: map[claim.Key][]*Policy{},
	}
	if o.InPlace != nil {
		r.Adoption = &Adoption{}
	}
	in.accept(o.Accepted)
	r.networkPolicies = in.NetworkPolicies(o.Members)
	var found []*Conversion
	for _, p := range products {
		c := &Conversion{run: r, product: p, replaced: map[string][]*Object{}, classless: len(products) == 1 && len(p.Annotations) > 0}
		c.exposures = map[*Object]Exposure{}
		if c.addChartObjects(); c.found() {
			found = append(found, c)
			r.Products = append(r.Products, p)
			c.claimIngresses()
		}
	}
	for _, c := range found {
		c.classless = len(c.product.Annotations) > 0
		c.claimIngresses()
		c.copyGatewayAPI()
		c.listSingleValues()
		originals := c.describeGatewayAPI()
		c.product.Convert(c)
		c.attach()
		c.completeInstallations()
		if !c.product.ReadsSourceRanges {
			c.keepSourceRanges()
		}
		c.grantWishes()
		c.account()
		c.guardGateways()
		if o.InPlace != nil {
			c.adopt(originals)
		}
		c.reportGatewayWarnings()
		c.planCertificates()
		for _, g := range c.gateways {
			c.writeGateway(g)
		}
		for _, route := range c.routes {
			c.writeRoute(route)
		}
	}
	r.finish()
	return &r.Result
}

func (c *Conversion) claimIngresses() {
	for _, o := range c.Ingresses() {
		c.owners[o] = c
	}
}

func (r *run) finish() {
	r.writeGrants()
	for _, o := range r.in.all() {
		if r.owners[o] == nil && !isSolver(o) && (o.Kind == "Ingress" || slices.Contains(RouteKinds(), o.Kind)) {
			r.leaveOut(o)
			continue
		}
		if o.Doubt != "" && o.Touched() && o.Kind != "Service" {
			o.Get("metadata.name").Differs("%s", o.Doubt)
		}
		for _, f := range o.findings {
			if f.listed {
				continue
			}
			if r.Verdicts[o] != nil {
				r.judge(o, []*finding{f})
				continue
			}
			shown := f.shown(nil)
			if shown.Level == report.Closed || shown.Level == undecided { // no route was made from it
				shown.Level = report.Different
			}
			r.Findings = append(r.Findings, shown)
		}
	}
	all := slices.DeleteFunc(slices.Clone(r.Manifests), func(m *Manifest) bool { return m.Kind != "Gateway" })
	for _, m := range all {
		why := m.OwnAddress
		if len(all) > 1 || r.meetsAdopted(m) {
			why = "on one address, the routes of a private Gateway would become public"
		}
		if why != "" && !m.addressed {
			m.Annotations[PoolAnnotation] = Pool
			r.WhyPool = why
		}
	}
	class := id{snapshot.GatewayGroup, "GatewayClass", "", r.options.GatewayClass}
	if len(all) > 0 && r.in.objects[class] == nil {
		r.Manifests = append(r.Manifests, newManifest(nil, gatewayAPI, class, Map{"spec": Map{"controllerName": r.options.Controller}}))
	}
	for _, m := range r.Manifests {
		served := r.in.Versions[m.Kind]
		if m.APIVersion == gatewayAPI && served != "" && (m.Kind != "BackendTLSPolicy" || !strings.HasSuffix(served, "v1alpha2")) { // that has other fields
			m.APIVersion = served
		}
	}
	// What a route refers to goes before it, so that kubectl applies that first.
	rank := func(m *Manifest) int {
		if slices.Contains(RouteKinds(), m.Kind) {
			return 3
		}
		return min(2, slices.Index([]string{"GatewayClass", "Gateway", m.Kind}, m.Kind))
	}
	slices.SortStableFunc(r.Manifests, func(a, b *Manifest) int {
		return cmp.Or(cmp.Compare(min(rank(a), 2), min(rank(b), 2)), cmp.Compare(a.Namespace, b.Namespace), rank(a)-rank(b), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	})
}

// leaveOut takes an Ingress or route that no product has converted. One whose Gateway is missing may have been meant.
func (r *run) leaveOut(o *Object) {
	parents := o.Get("spec.parentRefs").Items()
	if r.in.Live || len(parents) == 0 || slices.ContainsFunc(parents, func(f Field) bool {
		at := id{snapshot.GatewayGroup, cmp.Or(f.Key("kind").text(), "Gateway"), cmp.Or(f.Key("namespace").text(), o.Namespace), f.Key("name").text()}
		return at.kind != "Gateway" || r.in.objects[at] != nil
	}) {
		r.Others = append(r.Others, o)
		return
	}
	r.judge(o, []*finding{{at: parents[0], level: report.NotServed, message: "the input lacks this Gateway; add it, or read the cluster"}})
}
