package routing

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/filter/authenticate"
	"headgate/gateway/filter/basicauth"
	"headgate/gateway/filter/forwardauth"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// An identity header, such as X-User, tells a backend who is logged in. This file keeps forged identity headers out of the requests
// that a route sends to authentication servers; identity_headers.go does the same for backends. An authentication request is a copy of
// the client's request, so a route could name another team's application as its authentication server, and send it any identity.
//
// For example, the Service shop/app trusts X-User, because its own routes set that header after a login. A route in namespace blog
// points its auth-url at an ExternalName Service that leads to shop/app. Unless a ReferenceGrant allows that, shop/app is the
// "target" to protect, and X-User is withheld from it.
//
// FindForgeableHeaders returns that target, together with the identity headers that the route's own filters set (fromRoute). If there is
// nothing to protect, the target is the zero Key, which trusts no headers. In all functions, r is the route that is being built, and c
// is the path of the Ingress or HTTPRoute from which it is built.

// withholdFromAuthServers removes forgeable identity headers from all authentication requests of a route. It returns a reason if the
// route must fail closed, and otherwise "".
func (b *Builder) withholdFromAuthServers(c *ClaimedPath, r *model.Route) string {
	// There are three sources of such requests: the auth-url annotation, Gateway API's ExternalAuth filter, and EdgePolicies.
	b.withholdFromAuthURL(r)

	failClosedReason := b.withholdFromExternalAuth(c, r)
	policies, _ := model.FilterOf[authenticate.Filter](r.Filters)
	for _, policy := range policies.List {
		for _, method := range policy.Methods {
			if method.External == nil {
				continue
			}
			if service, isService := b.serviceOfServer(method.External.Server); isService {
				failClosedReason = cmp.Or(failClosedReason, b.withholdFromServer(c, r, service))
			}
		}
	}
	return failClosedReason
}

// serviceOfServer returns the Service that the URL of an authentication server names. server may be nil.
func (b *Builder) serviceOfServer(server *forwardauth.Server) (snapshot.Key, bool) {
	if server == nil || server.URL == nil {
		return snapshot.Key{}, false
	}
	return b.upstreams.ServiceMeantBy(server.URL.Host)
}

// withholdFromAuthURL removes the headers only from the request to the server of auth-url. The route's backend still gets them.
func (b *Builder) withholdFromAuthURL(r *model.Route) {
	// The basicauth filter also implements auth-url. External is the server that the annotation names.
	auth, _ := model.FilterOf[basicauth.Filter](r.Filters)
	service, isService := b.serviceOfServer(auth.External)
	if !isService {
		return
	}
	forgeable := b.FindForgeableHeaders(r, service)
	if forgeable.target == (snapshot.Key{}) { // There is no target to protect.
		return
	}

	// Remove the headers that the target trusts, and the identity headers that the route sets itself.
	trusted := b.trustedHeaderNames(forgeable.target)
	namesToRemove := slices.Concat(trusted, forgeable.fromRoute)
	// Also check the {name, value} pairs that the route adds to the authentication request.
	for _, header := range auth.External.Headers {
		writtenName, value := header[0], header[1]
		name := normalizeHeaderName(writtenName)
		// A constant value, without a variable, cannot be a verified identity.
		isConstantIdentity := model.IsIdentityHeader(name) && value != "" && !strings.Contains(value, "$")
		if isConstantIdentity || slices.Contains(trusted, name) {
			namesToRemove = append(namesToRemove, strings.ToLower(writtenName))
		}
	}

	server := *auth.External
	server.Headers = slices.Clone(server.Headers)
	for _, name := range collection.SortedUnique(namesToRemove, strings.Compare) {
		if !isCredentialHeader(name) {
			server.Headers = append(server.Headers, [2]string{name, ""}) // An empty value removes the header.
		}
	}
	auth.External = &server
	r.Filters = withFilterReplaced(r.Filters, auth)
}

// isCredentialHeader reports whether a header carries the credentials that an authentication server needs. name must be in lower case.
func isCredentialHeader(name string) bool { return name == "authorization" || name == "cookie" }

// withholdFromExternalAuth removes the headers from the allowedHeaders of each ExternalAuth filter. It returns a reason if the route
// must fail closed, and otherwise "".
func (b *Builder) withholdFromExternalAuth(c *ClaimedPath, r *model.Route) string {
	auth, has := model.FilterOf[forwardauth.Filter](r.Filters)
	if !has {
		return ""
	}
	failClosedReason := ""
	auth.Checks = slices.Clone(auth.Checks)
	for i, check := range auth.Checks {
		service := c.Version.ServiceOf(check.Callee.Backend) // the Service of the authentication server
		if len(check.Headers) == 0 {                         // the server gets all headers
			failClosedReason = cmp.Or(failClosedReason, b.withholdFromServer(c, r, service))
			continue
		}
		forgeable := b.FindForgeableHeaders(r, service)
		trusted := b.trustedHeaderNames(forgeable.target)
		// Drop the headers that the target trusts, and the identity headers that the route sets, but keep the credentials.
		allowed := slices.DeleteFunc(slices.Clone(check.Headers), func(name string) bool {
			if isCredentialHeader(name) {
				return false
			}
			return slices.Contains(trusted, normalizeHeaderName(name)) || slices.Contains(forgeable.fromRoute, name)
		})
		if len(allowed) == 0 {
			allowed = []string{"host"} // every server gets it, and an empty list would mean all headers
		}
		auth.Checks[i].Headers = allowed
	}
	r.Filters = withFilterReplaced(r.Filters, auth)
	return failClosedReason
}

// withFilterReplaced returns a copy of a list of filters, with f in place of the filter of its kind.
func withFilterReplaced(filters []model.Filter, f model.Filter) []model.Filter {
	filters = slices.Clone(filters)
	i := slices.IndexFunc(filters, func(other model.Filter) bool { return other.Kind() == f.Kind() })
	filters[i] = f
	return filters
}

// withholdFromServer protects a server that gets all headers, by removing the identity headers from the whole route.
// It returns a reason if the route must fail closed, and otherwise "".
func (b *Builder) withholdFromServer(c *ClaimedPath, r *model.Route, service snapshot.Key) string {
	forgeable := b.FindForgeableHeaders(r, service)
	if len(b.Inputs.TrustedHeaders[forgeable.target]) == 0 {
		// A normal authentication server trusts no identity header, so leave the headers in place for the route's backend.
		return ""
	}

	// The route could set a header after its removal, but before the server is called. Authentication cannot be skipped, so fail closed.
	for _, rule := range headerRulesOf(r) {
		if slices.Contains(forgeable.fromRoute, strings.ToLower(rule.Name)) {
			why := fmt.Sprintf("the route sets the identity header %s, and its authentication server %s is in another namespace",
				rule.Name, forgeable.target)
			// Tell the user which ReferenceGrant would allow this.
			advice := core.GrantAdvice(core.ExternalNameReferrer(service.Namespace), forgeable.target)
			b.Problems = append(b.Problems, c.Version.Problem(c.Fields().Service, problem.RefNotPermitted, why+"; "+advice))
			return why
		}
	}
	return b.StripForgeableHeaders(c, r, forgeable)
}

// trustedHeaderNames lists the identity headers that the routes of a Service fill in.
func (b *Builder) trustedHeaderNames(service snapshot.Key) []string {
	var names []string
	for header := range b.Inputs.TrustedHeaders[service] {
		names = append(names, header.Name)
	}
	return collection.SortedUnique(names, strings.Compare)
}
