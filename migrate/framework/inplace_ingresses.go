package framework

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"headgate/config"
	"headgate/gateway/annotations"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
	"headgate/migrate/overlap"
)

// unusedPrefix is an annotation prefix that no Helm chart uses. By default, headgate applies the annotations of ingress-nginx, but the old
// gateway has ignored them. To ignore them too, the migration sets annotationsPrefix in headgate.yaml to this value. That is safe: if an
// ignored annotation restricts access, headgate makes its Ingress fail closed.
const unusedPrefix = "ingress.headgate.io"

// classPlan decides which Ingresses of one installation of the old gateway headgate can adopt, which means to serve them in place,
// unchanged. The others are copied, which means converted to HTTPRoutes.
//
// When a classPlan is made, the converter has already turned every Ingress into routes that behave like the old gateway. An Ingress stays
// in place if headgate can do with the Ingress itself everything that its routes do.
type classPlan struct {
	*Conversion
	installation *Installation
	// gateway is the generated Gateway that would serve the Ingresses if they were copied.
	gateway     *Gateway
	classNames  []string     // the names of the Ingress classes; headgate.yaml lists the first as the class, and the others as its aliases
	addresses   []netip.Addr // from --class-address; empty if the class uses the addresses that the edge hosts share
	ingresses   []*Object
	copyReasons map[*Object]string

	isInClass            map[*Object]bool // the same as ingresses
	inputHasIngressNginx bool
	pathsByHost          map[string][]ingressPath // of the ingresses
	routesByHost         overlap.Index            // positions in gateway.routes
	// These two are filled on demand.
	samplesByHost map[string]hostSamples
	secretsByHost map[string]map[snapshot.Key]bool
}

func (c *Conversion) adoptClasses() {
	var plans []*classPlan
	for _, installation := range c.ownInstallations {
		p := c.planClass(installation)
		if len(p.ingresses) == 0 {
			continue
		}
		if why := p.whyAllAreCopied(); why != "" {
			c.RequireReview(installation.From, "the Ingresses of class %s are copied, and not served in place, because %s", p.classNames[0], why)
			continue
		}
		p.indexHosts()
		plans = append(plans, p)
	}
	if len(plans) == 0 {
		return
	}
	mode := c.chooseRedirectMode(plans)
	for _, p := range plans {
		p.copyReasons = p.findCopies(mode)
		p.writeClass()
		for _, risk := range p.installation.RisksInPlace {
			c.RequireReview(p.installation.From, "%s", risk)
		}
		p.reportProtectedCatchAlls()
	}
	c.setIngressDefaults(plans[0].installation.From, mode)
}

// reportProtectedCatchAlls reports the routes with access control that match every host, such as a login for /admin. In the old gateway,
// such a route may also protect an Ingress that is added later. In headgate it does not, because a specific hostname always wins.
func (p *classPlan) reportProtectedCatchAlls() {
	for _, r := range p.routes {
		isCatchAll := r.IsHTTP() && len(r.Hostnames) == 0
		if r.Installation == p.installation && isCatchAll && slices.ContainsFunc(r.Rules, r.ruleRestrictsAccess) {
			p.RequireReview(p.installation.From, "%s protects its paths on every host, but headgate does not apply it to an Ingress that "+
				"is added later; attach a policy to the class instead, or protect such an Ingress itself", r.Source)
		}
	}
}

func (c *Conversion) planClass(installation *Installation) *classPlan {
	p := &classPlan{
		Conversion: c, installation: installation, classNames: slices.Clone(installation.Scope.Classes),
		isInClass: map[*Object]bool{}, inputHasIngressNginx: c.inputHasIngressNginx(),
	}
	for _, r := range c.routes {
		if r.Installation != installation || r.Source.Kind != "Ingress" || p.isInClass[r.Source] {
			continue
		}
		p.ingresses = append(p.ingresses, r.Source)
		p.isInClass[r.Source] = true
		if name := ClassOf(r.Source); name != "" && !slices.Contains(p.classNames, name) {
			p.classNames = append(p.classNames, name)
		}
	}
	if len(p.classNames) == 0 {
		p.classNames = []string{c.product.Command}
	}
	for _, name := range p.classNames {
		p.addresses = append(p.addresses, c.options.InPlace.ClassAddresses[name]...)
	}
	p.gateway = mainGatewayOf(installation)
	return p
}

// Generated Gateways are told apart by a label, which is a suffix of their name. A Gateway for a special purpose has an additional word in
// its label, such as "internal" for an internal load balancer. So the main Gateway has the shortest label.
func mainGatewayOf(installation *Installation) *Gateway {
	var best *Gateway
	for _, g := range installation.Gateways {
		asksForClientCertificates := g.Spec.TLS != nil
		if !g.isGenerated() || asksForClientCertificates {
			continue
		}
		if best == nil || len(g.label) < len(best.label) {
			best = g
		}
	}
	return best
}

func (p *classPlan) whyAllAreCopied() string {
	if why := p.installation.whyNotAdopted(); why != "" {
		return why
	}
	for _, other := range p.ownInstallations {
		for _, name := range p.classNames {
			servedByOther := other != p.installation && slices.Contains(other.Scope.Classes, name)
			if servedByOther || p.Adoption.servesClass(name) {
				return "another installation serves that class, too"
			}
		}
	}
	switch {
	case p.installation.WhyPrivateByDefault != "":
		return p.installation.WhyPrivateByDefault
	case p.gateway == nil:
		return "all of them ask for client certificates"
	}
	// To serve the Ingresses in place, headgate needs an EdgePolicy for each gateway-wide check, which it attaches to the class. If the
	// Gateway fails closed (Closed), the class rejects all requests anyway.
	isUnconverted := func(check gatewayCheck) bool { return check.Policy == nil || check.failedToConvert() }
	if !p.gateway.Closed && slices.ContainsFunc(p.gateway.checks, isUnconverted) {
		return "no policy can express a part of its gateway-wide access control, so a new or renamed Ingress would be unprotected"
	}
	// Without --class-address, the class would be served on the addresses that the edge hosts share. That is only safe if the input has no
	// other gateway, because one of several may be private.
	usesSharedAddresses := len(p.addresses) == 0
	isSecondaryGateway := p.gateway.label != "" // A generated Gateway needs a label in its name only to differ from another Gateway.
	severalGateways := isSecondaryGateway || len(p.ownInstallations) > 1 || len(p.Products) > 1
	if usesSharedAddresses && severalGateways {
		return fmt.Sprintf("the input has several gateways, and one address would publish the routes of a private one; "+
			"give --class-address %s=ADDRESS", p.classNames[0])
	}
	return ""
}

// One mode applies to all classes, so the mode with which the fewest Ingresses must be copied wins.
func (c *Conversion) chooseRedirectMode(plans []*classPlan) redirectMode {
	if c.chosenRedirectMode != "" { // The setting is global, and the conversion of an earlier product has already chosen it.
		return c.chosenRedirectMode
	}
	var fewest int
	for i, mode := range []redirectMode{redirectNever, redirectWithTLS, redirectAlways} {
		count := 0
		for _, p := range plans {
			count += len(p.findCopies(mode))
		}
		// In a tie, the earlier mode wins. The exception is an old gateway that redirects all of port 80 to HTTPS. redirectAlways then wins, so
		// that an Ingress that is added later is redirected as the old gateway would have done.
		matchesOldGateway := mode == redirectAlways && slices.ContainsFunc(c.routes, c.isPortRedirect)
		winsTie := count == fewest && matchesOldGateway
		if i == 0 || count < fewest || winsTie {
			fewest = count
			c.chosenRedirectMode = mode
		}
	}
	return c.chosenRedirectMode
}

func (p *classPlan) findCopies(mode redirectMode) map[*Object]string {
	copyReasons := map[*Object]string{}
	for _, o := range p.ingresses {
		if why := p.whyIngressNeedsCopy(o); why != "" {
			copyReasons[o] = why
		}
	}
	for _, o := range p.ingresses {
		if copyReasons[o] == "" {
			if why := p.compareRequests(o, mode).conflict; why != "" {
				copyReasons[o] = why
			}
		}
	}
	p.spreadCopiesThroughHosts(copyReasons)
	return copyReasons
}

// spreadCopiesThroughHosts adds to copyReasons the Ingresses that share a host with a copy, because headgate serves a host either with
// Ingresses or with routes, but never with both. The added Ingresses may share other hosts with further Ingresses, so the loop repeats
// until nothing changes.
func (p *classPlan) spreadCopiesThroughHosts(copyReasons map[*Object]string) {
	for {
		countBefore := len(copyReasons)
		copyByHost := p.hostsOfCopies(copyReasons)
		for _, o := range p.ingresses {
			for _, host := range p.hostsOfIngress(o) {
				if other := copyByHost[host]; other != nil && copyReasons[o] == "" {
					copyReasons[o] = fmt.Sprintf("%s is copied and has the same hostname, and an Ingress cannot share a hostname with a route", other)
				}
			}
		}
		if len(copyReasons) == countBefore {
			return
		}
	}
}

// The converted routes may have more hosts than the Ingress, if it names no host and the old gateway preferred it for some path of another.
func (p *classPlan) hostsOfIngress(o *Object) (hosts []string) {
	for _, path := range pathsOf(o) {
		hosts = append(hosts, path.host)
	}
	for _, r := range p.routesOf(o) {
		hosts = append(hosts, r.Hostnames...)
	}
	return hosts
}

// The result maps each host to an input object from which a converted route was made. "" stands for the catch-all host.
func (p *classPlan) hostsOfCopies(copyReasons map[*Object]string) map[string]*Object {
	copyByHost := map[string]*Object{}
	var portRedirects []*Route
	for _, r := range p.routes {
		inPlace := p.isInClass[r.Source] && copyReasons[r.Source] == ""
		matchesByHostname := r.IsHTTP() || r.Kind == "TLSRoute"
		if inPlace || !matchesByHostname || !slices.Contains(r.Gateways, p.gateway) {
			continue
		}
		switch {
		case p.isPortRedirect(r):
			portRedirects = append(portRedirects, r)
		case len(r.Hostnames) == 0:
			copyByHost[""] = cmp.Or(copyByHost[""], r.Source)
		default:
			for _, host := range r.Hostnames {
				copyByHost[host] = cmp.Or(copyByHost[host], r.Source)
			}
		}
	}
	// Ingresses that stay in place get the redirect to HTTPS from a setting. So the redirect route is written only if something is copied. It
	// has no hostnames, so it then occupies the catch-all host.
	if len(copyByHost) > 0 && len(portRedirects) > 0 {
		copyByHost[""] = cmp.Or(copyByHost[""], portRedirects[0].Source)
	}
	return copyByHost
}

func (p *classPlan) whyIngressNeedsCopy(o *Object) string {
	if o.Get("spec.defaultBackend").Exists() && len(o.Get("spec.rules").Items()) > 0 {
		return "it has both rules and a default backend"
	}
	// Normally the migration turns off the annotations of ingress-nginx, because the old gateway has ignored them. That is not possible if the
	// edge hosts must also serve Ingresses that need them.
	if p.inputHasIngressNginx && len(o.Annotations(annotations.DefaultPrefix+"/")) > 0 {
		return "headgate would apply its ingress-nginx annotations, which the old gateway ignores"
	}
	if slices.ContainsFunc(p.gateway.checks, func(check gatewayCheck) bool { return slices.Contains(check.sourcesWithoutCheck, o) }) {
		return "it is exempt from gateway-wide access control, which its class would apply to every Ingress"
	}
	// Policies attach to a whole Ingress, so all rules except HTTPS redirects must have the same ones.
	var policySignatures []string
	for _, r := range p.routesOf(o) {
		if why := p.whyListenerNeedsCopy(r); why != "" {
			return why
		}
		for _, rule := range r.Rules {
			if redirectsToHTTPS(rule) {
				continue
			}
			if why := p.whyRuleNeedsCopy(r, rule); why != "" {
				return why
			}
			policySignatures = append(policySignatures, r.policySignature(rule))
		}
	}
	allHaveSamePolicies := len(slices.Compact(policySignatures)) == 1
	if !allHaveSamePolicies {
		return "its paths do not all have the same policies"
	}
	return ""
}

func (c *Conversion) inputHasIngressNginx() bool {
	return slices.ContainsFunc(c.in.Objects("Ingress"), func(o *Object) bool { return c.owners[o] == nil && ClassOf(o) == "nginx" })
}

func (p *classPlan) whyListenerNeedsCopy(r *Route) string {
	if r.Kind != "" && r.Kind != "HTTPRoute" {
		return "it needs a " + r.Kind
	}
	for _, l := range r.On {
		standardPort := 80
		if l.IsHTTPS() {
			standardPort = 443
		}
		hasOwnCertificate := l.Secret.Name != "" && l.Secret != p.gateway.DefaultCertificate
		// For an Ingress, headgate uses the listener's Secret only if some Ingress of the host lists that Secret in spec.tls.
		lacksCertificate := func(host string) bool { return !p.secretsFor(host)[l.Secret] }
		switch {
		case l.Gateway != p.gateway.label:
			return "it needs a different address than the rest of its class, for client certificates or for a separate load balancer"
		case l.Port != standardPort:
			return fmt.Sprintf("it is served on port %d, and an Ingress would be served on the ports 80 and 443", l.Port)
		case hasOwnCertificate && slices.ContainsFunc(r.Hostnames, lacksCertificate):
			return fmt.Sprintf("it uses the certificate in Secret %s, which no Ingress names for its host", l.Secret)
		}
	}
	return ""
}

// A TLS entry without a secretName is included, as a key with an empty Name.
func (p *classPlan) secretsFor(host string) map[snapshot.Key]bool {
	secrets, known := p.secretsByHost[host]
	if known {
		return secrets
	}
	secrets = map[snapshot.Key]bool{}
	p.secretsByHost[host] = secrets
	var o *Object
	for _, path := range p.pathsByHost[host] {
		if path.ingress == o {
			continue
		}
		o = path.ingress
		for _, tls := range o.Get("spec.tls").Items() {
			entryCoversHost := ShareHost(tls.Key("hosts").Texts(), []string{host})
			if entryCoversHost {
				secrets[snapshot.Key{Namespace: o.Namespace, Name: tls.Key("secretName").peekText()}] = true
			}
		}
	}
	return secrets
}

func (p *classPlan) whyRuleNeedsCopy(r *Route, rule *Rule) string {
	switch {
	case len(rule.Filters) > 0:
		return fmt.Sprintf("it needs the filter %s, which no policy can add to an Ingress", rule.Filters[0].Type)
	case rule.Timeouts != nil || rule.Retry != nil || rule.SessionPersistence != nil:
		return "it needs timeouts, retries or sticky sessions, which no policy can add to an Ingress"
	case len(rule.BackendRefs) != 1:
		return "one of its paths does not lead to exactly one Service"
	}
	for _, m := range rule.Matches {
		if m.Method != nil || len(m.Headers)+len(m.QueryParams) > 0 {
			return "it matches by method, header or query"
		}
	}
	key := serviceOf(r, &rule.BackendRefs[0].BackendObjectReference)
	service := p.Find("Service", key.Namespace, key.Name)
	serviceNeedsEdit := p.Services[key] != nil
	serviceRestrictsAccess := service != nil && hasAccessControl(service)
	if serviceNeedsEdit || serviceRestrictsAccess {
		return fmt.Sprintf("Service %s needs a different protocol, or has settings for %s", key, p.product.Name)
	}
	return ""
}

func (p *classPlan) writeClass() {
	class := config.IngressClass{Name: p.classNames[0], Aliases: p.classNames[1:], Addresses: p.addresses, Shadow: !p.options.TakeOver}
	for _, o := range p.ingresses {
		if why := p.copyReasons[o]; why != "" {
			reportCopied(o, why)
			continue
		}
		class.WatchIngressWithoutClass = class.WatchIngressWithoutClass || ClassOf(o) == ""
		p.adoptIngress(o)
	}
	// class.Except must list every Ingress of the class that is not served in place. Besides the copied ones, those are the Ingresses from
	// which no route was made, such as one on a port that clients cannot reach.
	for _, o := range p.in.Objects("Ingress") {
		if classIncludes(class, ClassOf(o)) && !p.Adoption.Includes(o) && !isACMESolver(o) {
			class.Except = append(class.Except, o.Namespace+"/"+o.Name)
		}
	}
	class.Policies = p.classEntries()
	// A class on the shared addresses uses the global setting for the default certificate.
	if secret := p.gateway.DefaultCertificate; secret.Name != "" && secret != p.gateway.placeholderCertificate() {
		if len(p.addresses) > 0 {
			class.DefaultCertificate = secret.String()
		} else {
			p.RequestSetting(p.installation.From, "defaultCertificate", secret.String())
		}
	}
	// If the class uses the shared addresses, no Gateway may join it there, except the one that serves its copied Ingresses.
	if len(p.addresses) == 0 {
		p.sharedAddressGateway = p.gateway
	}
	p.Adoption.Classes = append(p.Adoption.Classes, class)
}

func (p *classPlan) adoptIngress(o *Object) {
	p.Adoption.include(o)
	differences := p.compareRequests(o, p.chosenRedirectMode).notes
	for _, note := range slices.Sorted(maps.Keys(differences)) {
		o.Get("metadata.name").Note("%s", note)
	}
	for _, r := range p.routesOf(o) {
		// All rules other than HTTPS redirects have the same policies, or the Ingress would have been copied.
		ruleIndex := slices.IndexFunc(r.Rules, func(rule *Rule) bool { return !redirectsToHTTPS(rule) })
		if ruleIndex < 0 {
			continue
		}
		rule := r.Rules[ruleIndex]
		inherited := p.classPolicies()
		ingressPolicies := slices.DeleteFunc(r.policiesOf(rule), func(policy *Policy) bool { return slices.Contains(inherited, policy) })
		p.attachTo(o, attachment{policies: ingressPolicies, closed: rule.closed, findings: p.foreignAnnotations(o)})
		return
	}
}

// foreignAnnotations returns the old gateway's annotations on an object that the daemon would report as access control that it cannot
// enforce.
func (c *Conversion) foreignAnnotations(o *Object) []foreign.Finding {
	values := map[string]string{}
	for _, name := range o.Annotations("") {
		// This conversion has reviewed only the annotations of its own product, so only those may be declared replaced. The annotations of other
		// products still make the Ingress fail closed.
		if hasAnyPrefix(name, c.product.Annotations) {
			values[name] = o.Annotation(name).peekText()
		}
	}
	return foreign.NewReader(unusedPrefix).Read(keyOf(o), values)
}

// setIngressDefaults turns off the defaults that headgate has only for compatibility with ingress-nginx, such as HSTS.
func (c *Conversion) setIngressDefaults(from Field, mode redirectMode) {
	c.RequestSetting(from, "sslRedirect", fmt.Sprint(mode != redirectNever))
	if mode == redirectAlways {
		c.RequestSetting(from, "ingressDefaults.forceSSLRedirect", "true")
	}
	c.RequestSetting(from, "ingressDefaults.preserveTrailingSlash", "true")
	c.RequestSetting(from, "hsts.enabled", "false")
	c.RequestSetting(from, "ingressDefaults.proxyRequestBuffering", "false")
	// The converters set the old gateway's body limit for HTTPRoutes. Ingresses have a separate key, so copy the value.
	maxBodySize := []string{"0"} // no limit
	if setting := c.settings["httpRouteMaxBodySize"]; setting != nil {
		maxBodySize = setting.values
	}
	c.RequestSetting(from, "maxBodySize", maxBodySize...)
	if !c.inputHasIngressNginx() {
		c.RequestSetting(from, "annotationsPrefix", unusedPrefix)
	}
	c.applySettings()
}
