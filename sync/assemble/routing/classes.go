package routing

import (
	"cmp"
	"net/netip"
	"slices"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
	"headgate/gateway/snippet"
	"headgate/gateway/translate/ingress"
	"headgate/gateway/translate/services"
)

// ingressSource returns the settings for translating Ingresses: which Ingress classes are served, and the defaults of each class.
func ingressSource(c config.Config, acme claim.ACME) ingress.Source {
	source := translationSettings(c, acme)
	source.Mappings = foreignMappings(c) // the EdgePolicies that stand in for another gateway product's access control
	for _, class := range c.IngressClasses {
		converted := ingress.Class{
			Name: class.Name, Aliases: class.Aliases, OwnAddresses: len(class.Addresses) > 0,
			WithoutClass: class.WatchIngressWithoutClass, // the class also gets the Ingresses that name no class
			Shadow:       class.Shadow,                   // the previous controller still serves the class too
		}
		for _, name := range class.Except { // the Ingresses that are not served, as namespace/name
			converted.Except = append(converted.Except, parseObjectKeys(name)...)
		}
		// A class can override global settings. c.OfClass holds the complete configuration that results for each such class.
		if classConfig := c.OfClass[class.Name]; classConfig != nil {
			converted.Defaults = new(translationSettings(*classConfig, acme))
			// A class applies its overrides as defaults for annotations. For example, a read timeout that differs from the global one becomes the
			// default of the annotation for the read timeout.
			converted.Defaults.AnnotationDefaults = classConfig.ClassAnnotations(c)
			// The response headers that an Ingress may set always come from the global configuration.
			converted.Defaults.AllowedResponseHeaders = c.AllowedResponseHeaders
			// The class can turn on ModSecurity's blocking for its own Ingresses, if it is not already on globally.
			converted.Defaults.FirewallBlocks = classConfig.ModSecurity.Block && !c.ModSecurity.Block
			// nginx takes the client IP from a header only if the global configuration trusts the proxy that has sent the request. Suppose that only
			// this class trusts a CDN. Its requests then appear to come from the CDN, and their real client IPs are lost.
			converted.LosesClientIP = classConfig.LosesClientIP(c)
		}
		source.Classes = append(source.Classes, converted)
	}
	return source
}

// translationSettings returns the translation settings of one configuration, which is either the global one or that of a class.
func translationSettings(c config.Config, acme claim.ACME) ingress.Source {
	return ingress.Source{
		ACME:              acme,
		IngressClass:      c.IngressClass,
		ControllerNames:   c.ControllerNames,
		TakeOver:          c.TakeOverIngressNginx,
		WatchWithoutClass: c.WatchIngressWithoutClass,
		AnnotationPrefix:  c.AnnotationsPrefix,
		SSLRedirect:       c.SSLRedirect,
		IgnoreForeign:     c.IgnoreForeignAccessControl,

		GlobalAuth:              c.GlobalAuth.Annotations(),
		NoAuthLocations:         c.NoAuthLocations,
		AnnotationDefaults:      c.IngressDefaults.Annotations(),
		LimitRateStatus:         c.LimitReqStatusCode,
		LimitInFlightStatus:     c.LimitConnStatusCode,
		SharesLimitsAcrossHosts: c.LimitScope == config.GroupScope,

		IgnoreSnippets:         c.Snippets == config.IgnoreSnippets,
		AllowedResponseHeaders: c.AllowedResponseHeaders,
		GlobalSnippets:         snippet.Global{HTTP: c.GlobalSnippets.HTTP, Server: c.GlobalSnippets.Server, Location: c.GlobalSnippets.Location},
	}
}

// classesWithAddresses returns the Ingress classes that have their own IP addresses, sorted by name.
func classesWithAddresses(c config.Config) model.Classes {
	var all model.Classes
	for _, class := range c.IngressClasses {
		if len(class.Addresses) == 0 {
			continue
		}
		converted := model.Class{
			Name: model.ClassName(class.Name), Addresses: class.Addresses,
			DefaultCertificate: model.CertificateID(cmp.Or(class.DefaultCertificate, c.DefaultCertificate)),
		}
		for _, text := range class.PublishAddresses {
			if a, err := netip.ParseAddr(text); err == nil { // skip DNS names
				converted.Published = append(converted.Published, a)
			}
		}
		all = append(all, converted)
	}
	slices.SortFunc(all, func(a, b model.Class) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// classAddresses returns the IP addresses and DNS names at which clients reach the configured Ingress classes.
func classAddresses(c config.Config) []string {
	var all []string
	for _, class := range c.IngressClasses {
		all = append(all, class.PublishAddresses...)
		for _, a := range class.Addresses {
			all = append(all, a.String())
		}
	}
	return all
}

// PublishedByClass returns, by class name, the addresses to write into the status of a class's Ingresses. It omits the classes that have no
// addresses of their own, because those use the global setting publish.addresses.
func PublishedByClass(c config.Config) map[string][]string {
	byClass := map[string][]string{}
	for _, class := range c.IngressClasses {
		if addresses := class.Published(); len(addresses) > 0 {
			byClass[class.Name] = addresses
		}
	}
	return byClass
}

// classPolicies returns the EdgePolicies that apply by default to the Ingresses of each class.
func classPolicies(c config.Config) map[string][]edgepolicy.Default {
	if len(c.IngressClasses) == 0 {
		return nil
	}
	byClass := map[string][]edgepolicy.Default{}
	for _, class := range c.IngressClasses {
		byClass[class.Name] = defaultPolicies(class.Policies)
	}
	return byClass
}

// classPortMaps returns each class's ConfigMaps that map TCP and UDP ports to Services (ingress-nginx's tcp-services and udp-services).
func classPortMaps(c config.Config) []services.ClassPortMaps {
	var all []services.ClassPortMaps
	for _, class := range c.IngressClasses {
		tcp, hasTCP := config.ParseKey(class.TCPServices)
		udp, hasUDP := config.ParseKey(class.UDPServices)
		if hasTCP || hasUDP {
			all = append(all, services.ClassPortMaps{Class: model.ClassName(class.Name), TCP: tcp, UDP: udp})
		}
	}
	return all
}
