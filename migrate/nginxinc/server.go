package nginxinc

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// server corresponds to an nginx server block: one hostname, with the routes of all objects that serve it. It adjusts the converted
// rules so that headgate chooses the same rule for a request as nginx did.
type server struct {
	*converter
	// root is the Ingress, master Ingress or VirtualServer that defines the host. A master Ingress is one to which other Ingresses, its
	// minions, add paths.
	root         *framework.Object
	serverRoutes []serverRoute
	// redirectCode is the status code of the redirect to HTTPS, or 0 for no redirect.
	redirectCode int
	// httpsPort is the port to redirect to, or 0 for the default port.
	httpsPort int
}

// gatewayHost is a hostname on one of the generated Gateways.
type gatewayHost struct{ gateway, host string }

func (c *converter) ownerOf(object *framework.Object, host string) *framework.Object {
	return c.hostOwners[gatewayHost{c.gatewayLabelOf(object), host}]
}

func reportIfRejected(object *framework.Object) bool {
	rejected := object.Get("status.state").Peek() == "Invalid"
	if rejected {
		object.Get("spec").Differs("the controller has rejected this object, so it is not converted; fix the error in its status, or delete it")
	}
	return rejected
}

type serverRoute struct {
	route     *framework.Route
	locations []*location
}

// assignHostOwners makes the oldest Ingress or VirtualServer of each host its owner. The controller ignores newer objects for the same
// host, so the migration must not expose them. A minion Ingress only adds paths to its master's host, and never owns one.
func (c *converter) assignHostOwners() {
	objects := slices.DeleteFunc(slices.Concat(c.Ingresses(), c.Objects(kindVirtualServer)), reportIfRejected)
	slices.SortStableFunc(objects, func(a, b *framework.Object) int { return a.Created.Compare(b.Created) })
	c.hostOwners = map[gatewayHost]*framework.Object{}
	for _, object := range objects {
		for _, field := range hostsOf(object) {
			key := gatewayHost{c.gatewayLabelOf(object), field.Text()}
			if mergeableType(object) != "minion" {
				c.hostOwners[key] = cmp.Or(c.hostOwners[key], object) // The objects are sorted by age, so the first one stays.
			}
		}
	}
}

func hostsOf(object *framework.Object) (hosts []framework.Field) {
	if object.Kind == kindVirtualServer {
		return []framework.Field{object.Get("spec.host")}
	}
	for _, rule := range object.Get("spec.rules").Items() {
		hosts = append(hosts, rule.Get("host"))
	}
	return hosts
}

const hostConflictMessage = "%s has the same host, and the controller serves only the oldest of them; merge the two, or remove one"

func (c *converter) closeUnlessOwner(r *framework.Route) {
	for _, field := range hostsOf(r.Source) {
		owner := c.ownerOf(r.Source, field.Text())
		isHostOfRoute := slices.Contains(r.Hostnames, field.Text()) // An Ingress with several hosts has a route for each.
		if isHostOfRoute && owner != r.Source {
			field.FailClosed(hostConflictMessage, owner)
			for _, rule := range r.Rules {
				rule.From = append(rule.From, field) // the finding only affects the rules that list its field
			}
		}
	}
}

func (s *server) finish() {
	var all, regexes []*location
	var mtlsLocation *location
	for _, entry := range s.serverRoutes {
		for _, l := range entry.locations {
			if l.clientCertPolicy.Exists() {
				mtlsLocation = l
			}
			all = append(all, l)
			l.addProxyPolicy()
			if l.pattern != "" {
				regexes = append(regexes, l)
			}
		}
	}
	separateTrailingSlashes(all)
	excludePriorityPrefixes(all)
	preserveRegexOrder(regexes)
	for _, entry := range s.serverRoutes {
		// The controller's ConfigMap may have raw nginx configuration for all hosts, such as http-snippets. It cannot be converted, and may
		// restrict access. Adding those entries to From makes the route fail closed.
		entry.route.From = append(entry.route.From, s.globalSnippets(s.root)...)
		entry.route.Rules = nil
		for _, l := range entry.locations {
			entry.route.Rules = append(entry.route.Rules, l.Rule)
		}
		s.applyTLS(entry.route, mtlsLocation)
	}
}

// mtlsLocation is a location of the host that asks for client certificates, or nil.
func (s *server) applyTLS(route *framework.Route, mtlsLocation *location) {
	redirectCode := s.redirectCode
	hasTLS := slices.ContainsFunc(route.On, framework.Listener.IsHTTPS)
	gatewayLabel := s.gatewayLabelOf(s.root)
	if mtlsLocation != nil {
		route.From = append(route.From, mtlsLocation.clientCertPolicy)
		if !hasTLS {
			mtlsLocation.clientCertPolicy.FailClosed("it asks for client certificates, and host %s has no TLS; give it a certificate",
				strings.Join(route.Hostnames, ""))
		}
		// Gateway API verifies client certificates for a whole port, so the host moves to a separate Gateway.
		gatewayLabel = s.VerifyingGateway(gatewayLabel, mtlsLocation.clientCA, mtlsLocation.clientCertMode)
		redirectCode = cmp.Or(redirectCode, statusMovedPermanently) // Always redirect, because plain HTTP would bypass the certificate check.
	}
	for i := range route.On {
		route.On[i].Gateway = gatewayLabel
		if route.On[i].IsHTTPS() {
			route.On[i].Secret = cmp.Or(route.On[i].Secret, s.wildcardSecretByClass[classOrDefault(s.root)])
		}
	}
	if redirectCode == 0 || !hasTLS {
		return
	}
	for _, rule := range s.RedirectToHTTPS(route, redirectCode).Rules {
		if s.httpsPort != 0 {
			rule.Filters[0].RequestRedirect.Port = new(gatewayv1.PortNumber(s.httpsPort))
		}
	}
}

// separateTrailingSlashes turns the prefix /a into an exact match if the host also has the prefix /a/. Gateway API ignores a trailing
// slash, so the two prefixes would otherwise be identical.
func separateTrailingSlashes(all []*location) {
	for _, l := range all {
		isSameWithSlash := func(other *location) bool { return other.StringPrefix == l.StringPrefix+"/" }
		if l.StringPrefix == "" || !slices.ContainsFunc(all, isSameWithSlash) {
			continue
		}
		l.Matches[0].Path = framework.Exact(l.StringPrefix).Path
		// Gateway API allows ReplacePrefixMatch only with a prefix match. Call replacePrefix again, which for an exact match writes a replacement
		// of the whole path.
		if l.HasFilter(gatewayv1.HTTPRouteFilterURLRewrite) {
			if path := l.Rewrite().Path; path != nil && path.ReplacePrefixMatch != nil {
				l.replacePrefix(*path.ReplacePrefixMatch)
			}
		}
	}
}

// excludePriorityPrefixes handles the prefix locations that nginx prefers to regular expressions, such as "^~ /static". It stops the
// regular expressions from matching the paths of those locations, with a negative lookahead.
func excludePriorityPrefixes(all []*location) {
	for i, l := range all {
		if l.priorityPrefix == "" {
			continue
		}
		if l.wasRegex {
			// The location was a regular expression that the conversion has simplified to a prefix. nginx tries regular expressions in order, so it
			// beats only the later ones.
			l.excludeFromRegexes(all[i+1:], regexp.QuoteMeta(l.priorityPrefix))
		} else {
			l.excludeFromRegexes(all, patternWhereLongest(l.priorityPrefix, all))
		}
	}
}

// patternWhereLongest returns a pattern for the paths whose longest matching prefix location is prefix. nginx honors ^~ only for those.
// For "/static" beside a location "/static/img", the pattern is `/static(?!/img)`.
func patternWhereLongest(prefix string, all []*location) string {
	pattern := regexp.QuoteMeta(prefix)
	for _, other := range all {
		if extension, found := strings.CutPrefix(other.StringPrefix, prefix); found && extension != "" {
			pattern += "(?!" + regexp.QuoteMeta(extension) + ")"
		}
	}
	return pattern
}

func (l *location) excludeFromRegexes(others []*location, excludedPattern string) {
	for _, other := range others {
		if other.pattern != "" && mayOverlap(other.literalPrefix(), strings.ToLower(l.priorityPrefix)) {
			other.Matches[0].Path = framework.Regex("(?!" + excludedPattern + ")" + *other.Matches[0].Path.Value).Path
		}
	}
}

// literalStart matches the literal text at the start of an anchored pattern, such as "^/apps" in "^/apps?/.*".
var literalStart = lazyregexp.New(`^\^/[\w/-]*`)

// literalPrefix returns a lowercase prefix that all paths matching the location's regular expression share, such as "/app" for
// "^/apps?/.*". It may be "".
func (l *location) literalPrefix() string {
	text := strings.ToLower(literalStart.FindString(l.pattern))
	if strings.Contains(withoutGroups(l.pattern), "|") { // A top-level alternative may begin with any text.
		return ""
	}
	withoutLastCharacter := text[:max(0, len(text)-1)] // A "?" or "*" after the last character would make it optional.
	return strings.TrimPrefix(withoutLastCharacter, "^")
}

func mayOverlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// preserveRegexOrder keeps the precedence of overlapping regular expressions. nginx uses the first one that matches, but headgate uses
// the longest. So each pattern is padded with a regex comment until it is longer than the overlapping patterns after it.
// For example, "/a.*" before "/a/b.*" becomes "/a.*(?#goes first)".
func preserveRegexOrder(regexes []*location) {
	for i, l := range slices.Backward(regexes) { // backward, so that the later patterns have their final length
		padded := *l.Matches[0].Path.Value
		for _, later := range regexes[i+1:] {
			overlaps := later.pattern != l.pattern && mayOverlap(l.literalPrefix(), later.literalPrefix())
			missingChars := len(*later.Matches[0].Path.Value) + 1 - len(padded)
			if overlaps && missingChars > 0 {
				const commentStart = "(?#goes first"
				filler := strings.Repeat(".", max(0, missingChars-len(commentStart)))
				padded = padded + commentStart + filler + ")"
			}
		}
		l.Matches[0].Path = framework.Regex(padded).Path
	}
}
