package framework

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/config"
)

// An in-place migration serves the old gateway's objects unchanged ("adopts" them) wherever possible. It starts like any other
// migration: the product's converter turns every object into routes, which describe how the old gateway treats it. The framework then
// checks whether headgate would treat the unchanged object in the same way. If so, it drops the routes, and writes configuration that
// adopts the object and attaches its policies. If not, the routes are written as a copy.
//
// An installation is one deployment of the old gateway. A cluster may have several, such as a public and an internal one.
// The steps of the migration are in these files:
//
//	inplace_ingresses.go  adopts Ingress classes
//	inplace_requests.go   compares an Ingress with its converted routes, request by request
//	inplace_gateways.go   adopts Gateways and their routes
//	inplace_policies.go   attaches policies, and maps the foreign objects that they replace
//	inplace_originals.go  lets the daemon notice later edits of the objects that are not served in place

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
	Policies []config.DefaultPolicy
	// Objects are the Ingresses, routes, Gateways and ListenerSets that headgate serves as they are.
	Objects []*Object
}

// Includes reports whether headgate serves an object as it is. The receiver may be nil.
func (a *Adoption) Includes(o *Object) bool { return a != nil && slices.Contains(a.Objects, o) }

// servesClass reports whether an Ingress class is adopted. "" stands for the Ingresses without a class. The receiver may be nil.
func (a *Adoption) servesClass(name string) bool {
	return a != nil && slices.ContainsFunc(a.Classes, func(class config.IngressClass) bool { return classIncludes(class, name) })
}

func classIncludes(class config.IngressClass, name string) bool {
	if name == "" && class.WatchIngressWithoutClass {
		return true
	}
	return class.Name == name || slices.Contains(class.Aliases, name)
}

// adopt decides which objects stay in place. It runs when the routes are final, and before they are written. textsBeforeConversion has the
// JSON of each *Gateway and *Route from before the product's converter ran, which shows whether the converter has changed it.
func (c *Conversion) adopt(textsBeforeConversion map[any]string) {
	c.adoptGateways(textsBeforeConversion)
	c.adoptClasses()
	c.routes = slices.DeleteFunc(c.routes, func(r *Route) bool { return c.Adoption.Includes(r.Source) })
	c.dropUnusedGateways()
	// Traefik's IngressRoutes that need no copy, such as the one for its dashboard, must be marked as reviewed in headgate.yaml. Otherwise the
	// daemon would block their hosts.
	c.confirmUncopied()
	for _, r := range c.routes {
		warnIfManaged(r.Source) // The copy of an object that Helm or a controller manages will not follow its changes.
	}
}

// dropUnusedGateways removes the adopted Gateways from the output, and rebuilds the generated ones for the routes that are left.
// A leftover listener would compete with an adopted Ingress for its host.
func (c *Conversion) dropUnusedGateways() {
	// A generated Gateway is needed if it has a route other than the redirect of a whole port.
	var needed []*Gateway
	for _, r := range c.routes {
		if !c.isPortRedirect(r) {
			needed = append(needed, r.Gateways...)
		}
	}
	// A copied Gateway is unused if its original is adopted. A generated Gateway, which has no Source, is unused if no route needs it.
	unused := func(g *Gateway) bool {
		generatedAndUnneeded := g.Source == nil && !slices.Contains(needed, g)
		return c.Adoption.Includes(g.Source) || generatedAndUnneeded
	}
	c.routes = slices.DeleteFunc(c.routes, func(r *Route) bool { return c.isPortRedirect(r) && slices.ContainsFunc(r.Gateways, unused) })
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
	// Such a route has generated listeners (r.On), and its source is typically the old gateway's Deployment, which the report does not count
	// as a route (Uncounted). The report also leaves out some custom resources, such as the IngressRoute for Traefik's dashboard, so exclude
	// those.
	return c.Uncounted[r.Source] && c.customResourceKindOf(r.Source) == nil && len(r.On) > 0
}

// whyNotAdopted returns why the classes and Gateways of an installation cannot be served in place, or "".
func (in *Installation) whyNotAdopted() string {
	if len(in.Scope.Namespaces) > 0 || in.Scope.Labels != nil {
		return fmt.Sprintf("%s watches only some namespaces or labels, and headgate would also publish the objects outside them", in.Name)
	}
	return ""
}

// routesOf returns the routes that were made from an object.
func (c *Conversion) routesOf(source *Object) []*Route {
	return slices.DeleteFunc(c.Routes(), func(r *Route) bool { return r.Source != source })
}

// reportCopied explains in the report why an object is not served in place.
func reportCopied(o *Object, why string) {
	o.Get("metadata.name").Note("it is copied, and not served in place, because %s; convert again after each change to it", why)
}

// needsSeparateAddress reports whether an output Gateway must stay off the shared addresses, on which the edge hosts serve everything
// by default. Things that had different addresses in the old gateway must not end up on one, because one of them may have been
// private.
func (r *run) needsSeparateAddress(gateway *Manifest) bool {
	// If an adopted Ingress class has the shared addresses, only one Gateway may join it: the one that serves the copied Ingresses of that
	// class.
	if sharing := r.sharedAddressGateway; sharing != nil {
		return sharing.Namespace != gateway.Namespace || sharing.Name != gateway.Name
	}
	if r.Adoption == nil { // This is not an in-place migration.
		return false
	}
	adoptsGateway := len(r.Adoption.Gateways) > 0
	adoptsOneOfSeveralInstallations := len(r.Adoption.Classes) > 0 && len(r.Installations) > 1
	// A class's own address may be private, so the copies of that class must not appear on the shared addresses.
	classHasOwnAddress := len(r.options.InPlace.ClassAddresses) > 0
	return adoptsGateway || adoptsOneOfSeveralInstallations || classHasOwnAddress
}
