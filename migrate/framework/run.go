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

// Options configure the conversion of another gateway product's objects.
type Options struct {
	// Gateway names the Gateway to generate for routes that had none, such as Ingresses. Its name defaults to that of the product.
	Gateway      snapshot.Key
	OwnNamespace string
	// GatewayClass is the class of all Gateways, and Controller its controllerName.
	GatewayClass, Controller string
	IngressClass             string
	// TakeOver gives the converted objects the addresses of the originals, and lets external-dns publish them.
	TakeOver bool
	// InPlace, if not nil, serves the existing objects without copying them, wherever that preserves their behaviour.
	InPlace *InPlace
	// WithSecrets allows the values of Secrets in the output.
	WithSecrets bool
	// Listeners and HostPorts are the ports that are already in use on the edge hosts, which are the machines that run headgate.
	Listeners []model.Listener
	HostPorts []compose.HostPort
	// Members are the edge hosts, as in gossip.members.
	Members []string
	// Accepted lists the findings that the user has accepted with --accept. They no longer affect any route.
	Accepted report.Accepted
	// Set writes a key of headgate.yaml, and reports whether the value is valid. origin describes the input field that the value comes from.
	Set func(key, origin string, values ...string) bool
}

// Result is the output of Convert.
type Result struct {
	// Products lists the products that were found in the input.
	Products  []Product
	Manifests []*Manifest
	// Installations lists the deployments of all those products.
	Installations []*Installation
	// Adoption is the configuration for the objects that are served in place. It is nil without Options.InPlace.
	Adoption *Adoption
	// Verdicts says how well each input object that defines routes was converted.
	Verdicts map[*Object]*report.Route
	// Findings holds the findings that belong to no route.
	Findings []report.Finding
	Steps    []report.Step
	Services map[snapshot.Key]*ServiceChange
	Secrets  []Secret
	// Uncounted marks the objects in Verdicts that do not count as routes in the report, such as a Deployment that configures a redirect.
	Uncounted map[*Object]bool
	// OfOtherControllers are the Ingresses and routes that none of the products serves.
	OfOtherControllers []*Object
	// ProductServesIngressNginx is set if one of the products stands in for ingress-nginx, and has reported what that means.
	ProductServesIngressNginx bool
	// HasAddresses is set if an original Gateway asks for an address.
	HasAddresses bool
	// PoolReason explains why the Gateways need an address pool, or is "".
	PoolReason string
}

// run holds the state that the conversions of all products share.
type run struct {
	Result
	in      *Input
	options Options
	// owners says which product serves an Ingress, a Gateway or a route.
	owners  map[*Object]*Conversion
	sources []*Object // the input objects that define routes

	contentByReservedName map[objectID]string // maps each reserved output name to the content of the object that has it
	renamed               map[*Object]string  // the new names of Gateways and ListenerSets
	settings              map[string]*settingRequest
	grants                map[grant][]grantedReference // the references that need a ReferenceGrant

	networkPolicies *netpol.Policies
	unresolvedPorts []unresolvedPort

	// The remaining fields are only used with Options.InPlace.
	sharedAddressGateway *Gateway                // the Gateway whose Ingresses are served on the edge hosts' shared addresses, or nil
	chosenRedirectMode   redirectMode            // which Ingresses are redirected to HTTPS
	equivalents          map[claim.Key][]*Policy // the policies that replace a filter, such as a Traefik Middleware
	knownOriginals       *foreign.Originals      // the input as the daemon will read it; filled on demand
}

// Convert converts the objects of each product that it finds in the input. It marks input fields as read, so call it only once per input.
func Convert(in *Input, products []Product, options Options) *Result {
	r := &run{
		Result: Result{Verdicts: map[*Object]*report.Route{}, Uncounted: map[*Object]bool{}, Services: map[snapshot.Key]*ServiceChange{}},
		in:     in, options: options, owners: map[*Object]*Conversion{},
		contentByReservedName: map[objectID]string{}, renamed: map[*Object]string{},
		settings: map[string]*settingRequest{}, grants: map[grant][]grantedReference{}, equivalents: map[claim.Key][]*Policy{},
	}
	if options.InPlace != nil {
		r.Adoption = &Adoption{}
	}
	in.setAccepted(options.Accepted)
	r.networkPolicies = in.NetworkPolicies(options.Members)
	for _, c := range r.findProductsInUse(products) {
		c.convertProduct()
	}
	r.finish()
	return &r.Result
}

func (r *run) findProductsInUse(products []Product) []*Conversion {
	var found []*Conversion
	for _, p := range products {
		servesIngresses := len(p.Annotations) > 0 // Only a product that serves Ingresses declares their annotations.
		c := &Conversion{run: r, product: p, replacementServices: map[string][]*Object{}, balancers: map[string][]Field{}}
		// An Ingress without a class could belong to any product. So it proves that this product is in use only if the user has asked for
		// no other product. With several products, convertProduct chooses the owner of such Ingresses later.
		isOnlyProduct := len(products) == 1
		c.servesClassless = servesIngresses && isOnlyProduct
		c.addChartObjects()
		for _, values := range r.in.UnclaimedValues(p) {
			c.RequireReview(values, UnclaimedValuesMessage, p.Name)
			c.CloseAll(values, "these Helm values are not read, and may restrict the clients of %s", p.Name)
		}
		if c.productInUse() {
			found = append(found, c)
			r.Products = append(r.Products, p)
			c.claimIngresses()
		}
	}
	return found
}

func (c *Conversion) convertProduct() {
	// Claim the Ingresses without a class, unless an earlier product has claimed them. So the first product that serves Ingresses gets them.
	servesIngresses := len(c.product.Annotations) > 0
	c.servesClassless = servesIngresses
	c.claimIngresses()

	c.copyGatewayAPI()
	c.reportUnreadParts()
	// Remember the copies as they are before the converter runs. An in-place migration compares with this, to see what the converter has
	// changed.
	textsBeforeConversion := c.serializeGatewaysAndRoutes()
	c.product.Convert(c)

	c.attachRoutes()
	c.completeInstallations()
	c.reviewBalancers()
	c.applySettings()
	c.assignVerdicts()
	c.attachChecksToGateways()
	c.scopeSessions()
	if c.options.InPlace != nil {
		c.adopt(textsBeforeConversion)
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

func (c *Conversion) claimIngresses() {
	for _, o := range c.Ingresses() {
		c.owners[o] = c
	}
}

func (r *run) finish() {
	r.writeGrants()
	r.reportRemainingFindings()
	r.completeGatewayManifests()
	r.useServedAPIVersions()
	r.sortManifestsForApply()
}

func (r *run) reportRemainingFindings() {
	for _, o := range r.in.all() {
		isRoute := o.Kind == "Ingress" || slices.Contains(RouteKinds(), o.Kind)
		if isRoute && r.owners[o] == nil && !isACMESolver(o) {
			r.recordUnconverted(o)
			continue
		}
		if o.UnreliableReason != "" && o.Touched() && o.Kind != "Service" {
			o.Get("metadata.name").Differs("%s", o.UnreliableReason)
		}
		for _, f := range o.findings {
			if f.listed {
				continue
			}
			if r.Verdicts[o] != nil {
				r.addToVerdict(o, []*finding{f})
				continue
			}
			shown := f.toReport(nil)
			// No route was made from this object, so no route can fail closed because of it. Findings with the level Closed, or with a level that is
			// still undecided, therefore become warnings about different behavior.
			if shown.Level == report.Closed || shown.Level == undecided {
				shown.Level = report.Different
			}
			r.Findings = append(r.Findings, shown)
		}
	}
}

func (r *run) completeGatewayManifests() {
	gatewayManifests := slices.DeleteFunc(slices.Clone(r.Manifests), func(m *Manifest) bool { return m.Kind != "Gateway" })
	for _, m := range gatewayManifests {
		why := m.WhyOwnAddress
		if len(gatewayManifests) > 1 || r.needsSeparateAddress(m) {
			why = "on a shared address, the routes of a private Gateway would become public"
		}
		if why != "" && !m.requestsAddress {
			m.Annotations[PoolAnnotation] = Pool
			r.PoolReason = why
		}
	}
	class := objectID{group: snapshot.GatewayGroup, kind: "GatewayClass", name: r.options.GatewayClass}
	if len(gatewayManifests) > 0 && r.in.objects[class] == nil {
		body := Map{"spec": Map{"controllerName": r.options.Controller}}
		r.Manifests = append(r.Manifests, newManifest(nil, gatewayAPI, class, body))
	}
}

func (r *run) useServedAPIVersions() {
	for _, m := range r.Manifests {
		served := r.in.Versions[m.Kind]
		hasDifferentFields := m.Kind == "BackendTLSPolicy" && strings.HasSuffix(served, "v1alpha2") // Our manifest is invalid in that version.
		if m.APIVersion == gatewayAPI && served != "" && !hasDifferentFields {
			m.APIVersion = served
		}
	}
}

// sortManifestsForApply puts dependencies first, because kubectl applies in order: the GatewayClass, the Gateways, and then each
// namespace with its routes last.
func (r *run) sortManifestsForApply() {
	const classRank, gatewayRank, otherRank, routeRank = 0, 1, 2, 3
	rank := func(m *Manifest) int {
		switch {
		case m.Kind == "GatewayClass":
			return classRank
		case m.Kind == "Gateway":
			return gatewayRank
		case slices.Contains(RouteKinds(), m.Kind):
			return routeRank
		}
		return otherRank
	}
	// coarseRank treats routes like other objects, so that the objects of a namespace stay together.
	coarseRank := func(m *Manifest) int { return min(rank(m), otherRank) }
	slices.SortStableFunc(r.Manifests, func(a, b *Manifest) int {
		return cmp.Or(
			cmp.Compare(coarseRank(a), coarseRank(b)),
			cmp.Compare(a.Namespace, b.Namespace),
			cmp.Compare(rank(a), rank(b)),
			cmp.Compare(a.Kind, b.Kind),
			cmp.Compare(a.Name, b.Name),
		)
	})
}

// recordUnconverted handles an Ingress or route that no product has converted. Usually it belongs to another controller, and is only listed
// as such. But if the input files lack the route's Gateway, its controller is unknown. The route may then belong to one of the products
// after all, so it is reported as not served.
func (r *run) recordUnconverted(o *Object) {
	parents := o.Get("spec.parentRefs").Items()
	// isForeignParent reports whether a parent belongs to another controller. That is assumed for any parent that is not a Gateway. It also
	// holds for a Gateway that is in the input: if one of the products owned it, the route would have been converted.
	isForeignParent := func(ref Field) bool {
		kind := cmp.Or(ref.Key("kind").peekText(), "Gateway")
		namespace := cmp.Or(ref.Key("namespace").peekText(), o.Namespace)
		id := objectID{snapshot.GatewayGroup, kind, namespace, ref.Key("name").peekText()}
		return kind != "Gateway" || r.in.objects[id] != nil
	}
	// A Gateway can be missing only from input files, and only for an object with parentRefs, which an Ingress does not have.
	gatewayMayBeMissing := !r.in.IsFromCluster && len(parents) > 0
	if !gatewayMayBeMissing || slices.ContainsFunc(parents, isForeignParent) {
		r.OfOtherControllers = append(r.OfOtherControllers, o)
		return
	}
	r.addToVerdict(o, []*finding{
		{field: parents[0], level: report.NotServed, message: "the input lacks this Gateway; add it, or read the cluster"},
	})
}
