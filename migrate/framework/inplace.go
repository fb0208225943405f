package framework

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/config"
	"headgate/internal/ordered"
)

// An in-place migration serves the old gateway's objects unchanged ("adopts" them) wherever possible. It starts like any other
// migration: the product's converter turns every object into routes, which describe how the old gateway treats it. The framework then
// checks whether headgate would treat the unchanged object in the same way. If so, it drops the routes, and writes configuration that
// adopts the object and attaches its policies. If not, the routes are written as a copy.

// InPlace holds the choices for a migration that leaves objects where they are.
type InPlace struct {
	// These maps give a class or a Gateway its own IP addresses.
	// ClassAddresses is keyed by the name of an Ingress class, and GatewayAddresses by the "namespace/name" of a Gateway.
	ClassAddresses, GatewayAddresses map[string][]netip.Addr
}

// Adoption is the part of headgate.yaml that serves unchanged objects.
type Adoption struct {
	Classes  []config.IngressClass
	Gateways []config.Gateway

	policies ordered.Set[string, config.DefaultPolicy] // by their JSON
	objects  ordered.Set[*Object, *Object]
}

func (a *Adoption) Policies() []config.DefaultPolicy { return a.policies.Values() }

// Objects returns the Ingresses, routes, Gateways and ListenerSets that headgate serves as they are.
func (a *Adoption) Objects() []*Object { return a.objects.Values() }

func (a *Adoption) include(objects ...*Object) {
	for _, o := range objects {
		a.objects.Add(o, o)
	}
}

// The receiver may be nil.
func (a *Adoption) Includes(o *Object) bool { return a != nil && a.objects.Has(o) }

// "" stands for the Ingresses without a class. The receiver may be nil.
func (a *Adoption) servesClass(name string) bool {
	return a != nil && slices.ContainsFunc(a.Classes, func(class config.IngressClass) bool { return classIncludes(class, name) })
}

func classIncludes(class config.IngressClass, name string) bool {
	if name == "" && class.WatchIngressWithoutClass {
		return true
	}
	return class.Name == name || slices.Contains(class.Aliases, name)
}

// adopt must run when the routes are final, and before they are written. textsBeforeConversion has the JSON of each *Gateway and *Route
// from before the product's converter ran, which shows whether the converter has changed it.
func (c *Conversion) adopt(textsBeforeConversion map[any]string) {
	c.adoptGateways(textsBeforeConversion)
	c.adoptClasses()
	c.deleteRoutes(func(r *Route) bool { return c.Adoption.Includes(r.Source) })
	c.dropUnusedGateways()
	// The daemon would otherwise take IngressRoutes that need no copy for forgotten routes, and block their hosts.
	c.confirmUncopied()
	for _, r := range c.routes {
		warnIfManaged(r.Source)
	}
}

// A leftover listener would compete with an adopted Ingress for its host.
func (c *Conversion) dropUnusedGateways() {
	var needed []*Gateway
	for _, r := range c.routes {
		if !c.isPortRedirect(r) {
			needed = append(needed, r.Gateways...)
		}
	}
	unused := func(g *Gateway) bool {
		generatedAndUnneeded := g.Source == nil && !slices.Contains(needed, g)
		return c.Adoption.Includes(g.Source) || generatedAndUnneeded
	}
	c.deleteRoutes(func(r *Route) bool { return c.isPortRedirect(r) && slices.ContainsFunc(r.Gateways, unused) })
	c.gateways = slices.DeleteFunc(c.gateways, unused)
	for _, installation := range c.ownInstallations {
		installation.Gateways = slices.DeleteFunc(installation.Gateways, unused)
	}
	c.forgetListeners()
	c.generateListeners()
}

// isPortRedirect reports whether a route redirects a whole port, such as port 80 to HTTPS. Such a route is made from a setting of the
// installation, and not from a routing object.
func (c *Conversion) isPortRedirect(r *Route) bool {
	// The objects that hold settings, such as the old gateway's Deployment, are in c.Uncounted: the report does not count them as routes.
	// That set also has a few custom resources that hold no settings, such as the IngressRoute for Traefik's dashboard, so exclude those.
	madeFromSetting := c.Uncounted[r.Source] && c.customResourceKindOf(r.Source) == nil
	hasGeneratedListeners := len(r.On) > 0
	return madeFromSetting && hasGeneratedListeners
}

func (installation *Installation) whyNotAdopted() string {
	if len(installation.Scope.Namespaces) > 0 || installation.Scope.Labels != nil {
		return fmt.Sprintf("%s watches only some namespaces or labels, and headgate would also publish the objects outside them",
			installation.Name)
	}
	return ""
}

func (c *Conversion) routesOf(source *Object) []*Route {
	namesakes := c.routesFrom(keyOf(source).Key)
	return slices.DeleteFunc(slices.Clone(namesakes), func(r *Route) bool { return r.Source != source })
}

func reportCopied(o *Object, why string) {
	o.Get("metadata.name").Note("this object is copied instead of served in place, because %s; convert again after each change to it", why)
}

// By default, headgate serves everything on the same addresses, the "shared" addresses. But suppose that an internal Gateway and a public
// Ingress class had different addresses before the migration. Serving both on the shared addresses would publish the internal routes.
func (r *run) needsSeparateAddress(gateway *Manifest) bool {
	// If an adopted Ingress class has the shared addresses, only one Gateway may join it: the one that serves the copied Ingresses of that
	// class.
	if sharing := r.sharedAddressGateway; sharing != nil {
		return sharing.Namespace != gateway.Namespace || sharing.Name != gateway.Name
	}
	if r.Adoption == nil { // This is not an in-place migration.
		return false
	}
	// In each of these three cases, something that is served in place is separate from this Gateway, and must stay so.
	adoptsGateway := len(r.Adoption.Gateways) > 0
	adoptsOneOfSeveralInstallations := len(r.Adoption.Classes) > 0 && len(r.Installations) > 1
	// A class's own address may be private, so the copies of that class must not appear on the shared addresses.
	classHasOwnAddress := len(r.options.InPlace.ClassAddresses) > 0
	return adoptsGateway || adoptsOneOfSeveralInstallations || classHasOwnAddress
}
