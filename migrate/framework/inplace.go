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
	// Some Traefik IngressRoutes need no copy, such as the one for Traefik's dashboard. Mark them as reviewed in headgate.yaml. Otherwise the
	// daemon would take them for forgotten routes, and block their hosts.
	c.confirmUncopied()
	for _, r := range c.routes {
		warnIfManaged(r.Source) // The copy of an object that Helm or a controller manages will not follow its changes.
	}
}

// dropUnusedGateways removes the Gateways and listeners that only the adopted objects would have used. A leftover listener would compete
// with an adopted Ingress for its host.
//
// The output has two kinds of Gateways. A "copied" one comes from a Gateway in the input, which is its Source. A "generated" one has no
// Source, and gets the listeners that the converted routes need.
func (c *Conversion) dropUnusedGateways() {
	// A generated Gateway is needed if it has a route other than the redirect of a whole port.
	var needed []*Gateway
	for _, r := range c.routes {
		if !c.isPortRedirect(r) {
			needed = append(needed, r.Gateways...)
		}
	}
	// A copied Gateway is unused if its original is adopted. A generated Gateway is unused if no route needs it.
	unused := func(g *Gateway) bool {
		generatedAndUnneeded := g.Source == nil && !slices.Contains(needed, g)
		return c.Adoption.Includes(g.Source) || generatedAndUnneeded
	}
	c.routes = slices.DeleteFunc(c.routes, func(r *Route) bool { return c.isPortRedirect(r) && slices.ContainsFunc(r.Gateways, unused) })
	c.gateways = slices.DeleteFunc(c.gateways, unused)
	for _, installation := range c.ownInstallations {
		installation.Gateways = slices.DeleteFunc(installation.Gateways, unused)
	}
	// Generate the listeners again, for the routes that are left.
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

// whyNotAdopted returns why the classes and Gateways of an installation cannot be served in place, or "".
func (installation *Installation) whyNotAdopted() string {
	if len(installation.Scope.Namespaces) > 0 || installation.Scope.Labels != nil {
		return fmt.Sprintf("%s watches only some namespaces or labels, and headgate would also publish the objects outside them",
			installation.Name)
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

// needsSeparateAddress reports whether a Gateway in the output must get an IP address of its own.
//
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
