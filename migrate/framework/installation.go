package framework

import (
	"cmp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
)

// Installation is one deployment of the gateway product that is being replaced. A cluster may have several, such as a public and an
// internal Traefik. It holds the settings that apply to all its routes, including routes that are added after the migration.
type Installation struct {
	// Product is the name of the product, such as "Traefik". Name is that of the installation's workload, release or Gateway.
	Product, Name string
	// From is the workload, the Helm values or the Gateway that describes it. It is the zero Field if the input lacks the installation.
	From  Field
	Scope Scope
	// Checks lists its gateway-wide access control.
	Checks []*Check
	// Issuers are the Issuers and ClusterIssuers of cert-manager whose HTTP-01 challenges it serves.
	Issuers  []*Object
	Gateways []*Gateway
	// Closed is set if a setting that may restrict all of its routes is not converted.
	Closed bool
	// WhyPrivateByDefault is set if the installation restricts access even to an Ingress without annotations, and says how. Serving its
	// Ingresses unchanged ("in place") would lose that restriction, so they are converted to routes instead.
	WhyPrivateByDefault string
	// Defaults are the input objects that configure all its routes, such as Traefik's default TLSOption. They matter because somebody could
	// add access control to them after the migration.
	Defaults []Field
	// RisksInPlace are warnings for an in-place migration. Each describes how an Ingress that is added later could become public by accident.
	RisksInPlace []string
}

// Scope says which objects an installation watches. The zero value includes all.
type Scope struct {
	// Classes are the installation's Ingress classes. The method Includes ignores them, because each product has its own rules for objects
	// without a class.
	Classes []string
	// Namespaces is empty for all namespaces.
	Namespaces []string
	// Labels is nil for all labels.
	Labels labels.Selector
}

func (s Scope) Includes(o *Object) bool {
	labelsMatch := s.Labels == nil || s.Labels.Matches(labels.Set(o.Labels))
	return labelsMatch && s.IncludesNamespace(o.Namespace)
}

func (s Scope) IncludesNamespace(namespace string) bool {
	return len(s.Namespaces) == 0 || slices.Contains(s.Namespaces, namespace)
}

// Selector parses the label selector that the input field from contains. It returns nil for an empty text. An invalid selector gets a
// warning in the report, and selects nothing.
func Selector(from Field, text string) labels.Selector {
	if text == "" {
		return nil
	}
	selector, err := labels.Parse(text)
	if err != nil {
		from.Differs("the label selector is invalid, so no route is converted for this installation; write one such as scope=public")
		return labels.Nothing()
	}
	return selector
}

func (c *Conversion) AddInstallation(installation *Installation) *Installation {
	installation.Product = c.product.Name
	if installation.Name == "" && installation.From.object != nil {
		installation.Name = installation.From.object.Name
	}
	c.ownInstallations = append(c.ownInstallations, installation) // those of this product
	c.Installations = append(c.Installations, installation)       // those of all products, for the report
	return installation
}

func (c *Conversion) OwnInstallations() []*Installation { return slices.Clone(c.ownInstallations) }

// Any installation may serve an object without a class.
func (c *Conversion) installationsOf(class string) []*Installation {
	return slices.DeleteFunc(c.OwnInstallations(), func(installation *Installation) bool {
		return class != "" && !slices.Contains(installation.Scope.Classes, class)
	})
}

// InstallationOf returns the installation that serves an object of a class. It returns nil if some installations have the class, but none
// of them watches the object. If no installation in the input has the class, InstallationOf adds one that watches everything.
func (c *Conversion) InstallationOf(o *Object, class string) *Installation {
	candidates := c.installationsOf(class)
	if len(candidates) == 0 {
		scope := Scope{Classes: strings.Fields(class)}
		return c.AddInstallation(&Installation{Name: cmp.Or(class, c.product.Command), Scope: scope})
	}
	for _, installation := range candidates {
		if installation.Scope.Includes(o) {
			return installation
		}
	}
	return nil
}

// SeparateGateway returns the label of the generated Gateway for an object. A label is a suffix of the Gateway's name that tells generated
// Gateways apart; it is not a Kubernetes label. The converter passes the label that it has chosen for the object's class.
//
// Two installations with the same class need separate Gateways, because one of them may be private. So only the first installation of a
// class keeps the given label. For a second one, named "internal" in the namespace "ops", the label "web" becomes "web-ops-internal".
func (c *Conversion) SeparateGateway(o *Object, class, label string) string {
	installation := c.InstallationOf(o, class)
	if installation == nil {
		return label
	}
	firstClass := cmp.Or(installation.Scope.Classes...)
	position := slices.Index(c.installationsOf(firstClass), installation)
	if position <= 0 {
		return label
	}
	return strings.Trim(label+"-"+installation.From.object.Namespace+"-"+installation.Name, "-")
}

func (c *Conversion) AssignInstallations(classOf func(*Route) string) {
	for _, r := range c.routes {
		r.Installation = c.InstallationOf(r.Source, classOf(r))
		if r.Installation == nil {
			c.DropUnwatched(r.Source)
		}
	}
}

// DropUnwatched removes the routes of an object that no installation in the input serves. The object may be unreachable today, and
// converting it would make it public.
func (c *Conversion) DropUnwatched(o *Object) {
	o.MarkConverted() // Mark all fields as read, so that the report does not list each of them.
	o.Get("metadata.name").Differs("no installation of %s in the input watches its namespace, labels and kind, "+
		"so it is not converted; if another installation serves it, add that one to the input", c.product.Name)
	for _, r := range c.routes {
		if r.Source == o {
			r.Rules = nil // Routes without rules are dropped later.
		}
	}
}

// completeInstallations must run after the routes are attached.
func (c *Conversion) completeInstallations() {
	c.linkGatewaysToInstallations()
	for _, installation := range c.ownInstallations {
		installation.Gateways = slices.DeleteFunc(installation.Gateways, func(g *Gateway) bool { return !slices.Contains(c.gateways, g) })
	}
}

func (c *Conversion) linkGatewaysToInstallations() {
	for _, g := range c.gateways {
		for _, r := range g.routes {
			if installation := r.Installation; installation != nil && !slices.Contains(installation.Gateways, g) {
				installation.Gateways = append(installation.Gateways, g)
			}
		}
	}
	for _, g := range c.gateways {
		if slices.ContainsFunc(c.ownInstallations, func(installation *Installation) bool { return slices.Contains(installation.Gateways, g) }) {
			continue
		}
		// No route shows which installation serves this Gateway. To fail closed, add it to every installation, so that it gets the access checks
		// of each one.
		for _, installation := range c.ownInstallations {
			installation.Gateways = append(installation.Gateways, g)
		}
	}
}
