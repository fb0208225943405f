package traefik

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// orderedName is a name in the option `domains`. Traefik uses its certificate for every router, not only for the one that names it.
type orderedName struct {
	name     string
	resolver string // "" if only the entry point may name one
}

func (in *installation) addOrderedNames(resolver string, names ...string) {
	for _, name := range commaList(strings.ToLower(strings.Join(names, ","))) {
		in.orderedNames = append(in.orderedNames, orderedName{name: name, resolver: resolver})
	}
}

func namesOfDomain(domain framework.Field) []string {
	return append(domain.Get("sans").Texts(), domain.Get("main").Text())
}

// readDomains reads the TLS section of a router, and reports whether it lists any names.
func (in *installation) readDomains(tls framework.Field) bool {
	domains := tls.Get("domains").Items()
	for _, domain := range domains {
		in.addOrderedNames(tls.Get("certResolver").Text(), namesOfDomain(domain)...)
	}
	return len(domains) > 0
}

// readSharedDomains reads the names that belong to no Kubernetes route.
func (t *translation) readSharedDomains(in *installation) {
	for _, e := range in.entryPoints {
		for _, key := range slices.Sorted(maps.Keys(in.options)) {
			if strings.HasPrefix(key, "entrypoints."+e.name+".http.tls.domains") {
				in.addOrderedNames(e.option("http.tls.certresolver").value, in.get(key).value)
			}
		}
	}
	for _, store := range t.defaultSpecs(in, "TLSStore", "tlsStore", "tls.stores") {
		generated := store.Get("defaultGeneratedCert")
		in.addOrderedNames(generated.Get("resolver").Text(), namesOfDomain(generated.Get("domain"))...)
	}
	for _, file := range in.files {
		routers := file.Get("http.routers")
		for _, name := range routers.Keys() {
			in.readDomains(routers.Key(name).Get("tls"))
		}
	}
}

// configureACME lets headgate order the certificate of a host that has no Secret. routers are those of the host.
func (t *translation) configureACME(listener *framework.Listener, e *entryPoint, host string, routers []*router) {
	resolver, ordersHost := resolverOf(e, routers)
	if host == "" {
		for _, r := range routers {
			if resolver != "" && len(e.orderedNames) > 0 {
				r.from.Differs("it names no hostname, so it gets the default certificate instead of those that Traefik orders; add Host() to the rule")
			}
		}
	} else if named, found := e.findOrderedName(host, resolver); found {
		resolver, ordersHost = named.resolver, true
		if strings.HasPrefix(named.name, "*.") {
			listener.Wildcard = named.name
		}
	}
	if resolver == "" {
		return
	}
	for _, r := range routers {
		if !ordersHost && host != "" {
			r.from.Differs("Traefik orders no certificate for %s, but headgate will, and the CA publishes that name; "+
				"to avoid that, give the route a Secret or a wildcard in tls.domains, and convert again", host)
		}
	}
	listener.ACME = true
	ownName := host
	if listener.Wildcard != "" || strings.HasPrefix(host, "*") {
		ownName = ""
	}
	t.convertACMEResolver(e.installation, "certificatesresolvers."+resolver+".acme.", ownName)
}

// ordersHost says whether Traefik derives an order from a router's rule. It does not for a router that lists domains, nor for one whose own
// TLS section has no resolver, because that section replaces the entry point's.
func resolverOf(e *entryPoint, routers []*router) (resolver string, ordersHost bool) {
	resolver = e.option("http.tls.certresolver").value
	isDomains := func(name string) bool { return strings.HasPrefix(name, "domains") }
	entryPointOrdersHosts := resolver != "" && !slices.ContainsFunc(e.childNames("entrypoints."+e.name+".http.tls"), isDomains)
	for _, r := range routers {
		if r.tls == nil {
			ordersHost = ordersHost || entryPointOrdersHosts
			continue
		}
		resolver = cmp.Or(r.tls.resolver, resolver)
		ordersHost = ordersHost || r.tls.resolver != "" && !r.tls.hasDomains
	}
	return resolver, ordersHost
}

// A wildcard wins over the exact name, because it publishes less.
func (in *installation) findOrderedName(host, defaultResolver string) (_ orderedName, found bool) {
	_, parent, _ := strings.Cut(host, ".")
	for _, wanted := range []string{"*." + parent, host} {
		for _, named := range in.orderedNames {
			named.resolver = cmp.Or(named.resolver, defaultResolver)
			if named.name == wanted && named.resolver != "" {
				return named, true
			}
		}
	}
	return orderedName{}, false
}

// host is the name that gets a certificate of its own, or "".
func (t *translation) convertACMEResolver(in *installation, prefix, host string) {
	storage := cmp.Or(in.get(prefix+"storage").value, "/data/acme.json") // the path in the Helm chart's examples
	t.AddPlanStep(
		"Import the certificates that Traefik has ordered, on one edge host. Without them, https fails from the moment you move the "+
			"clients until new certificates are issued (docs/applications/certificates.md).",
		report.Kubectl(in.namespace, "exec", "TRAEFIK-POD", "--", "cat", storage)+" | headgate certificates import -")
	if email := in.get(prefix + "email"); email.value != "" {
		t.RequestSetting(email.from, "acme.email", email.value)
	}
	if ca := in.get(prefix + "caserver"); ca.value != "" {
		t.RequestSetting(ca.from, "acme.ca", ca.value)
	}
	dnsProvider := in.get(prefix + "dnschallenge.provider")
	tlsChallenge := in.get(prefix + "tlschallenge")
	switch {
	case dnsProvider.value == "cloudflare":
		t.RequestSetting(dnsProvider.from, "acme.challenge", "dns-01")
		t.RequestSetting(dnsProvider.from, "acme.dns.cloudflareTokenFile", "/etc/headgate/cloudflare-token")
		t.AddPlanStep("Put the API token of Cloudflare into /etc/headgate/cloudflare-token on each edge host, readable by the group headgate.")
	case dnsProvider.value != "" && host != "":
		t.RequestSettingOr(dnsProvider.from, "acme.dns.domains", host, func() { // It is valid if the user has given a provider with --set.
			dnsProvider.from.Differs(
				"headgate uses HTTP-01 challenges on port 80 instead; to keep using this DNS provider, set acme.dns.acmeSh or acme.dns.rfc2136")
		})
	case tlsChallenge.isTrue():
		t.RequestSetting(tlsChallenge.from, "acme.challenge", "tls-alpn-01")
	}
}
