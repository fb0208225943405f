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
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file extends identity_headers.go to the requests that a route sends to authentication servers. Such a request is a copy of the
// client's, so a route could name another team's application as its server, and send it any identity.

// withholdFromAuthServers protects the authentication servers of a route. It returns why the route must be closed, or "".
func (h *Builder) withholdFromAuthServers(c *ClaimedPath, r *model.Route) string {
	h.withholdFromAuthURL(r)

	why := ""
	checks, _ := model.FilterOf[forwardauth.Filter](r.Filters)
	for _, check := range checks.Checks {
		why = cmp.Or(why, h.withholdFromServer(c, r, c.Version.ServiceOf(check.Callee.Backend)))
	}
	policies, _ := model.FilterOf[authenticate.Filter](r.Filters)
	for _, policy := range policies.List {
		for _, method := range policy.Methods {
			if method.External == nil {
				continue
			}
			if service, meant := h.serviceOfServer(method.External.Server); meant {
				why = cmp.Or(why, h.withholdFromServer(c, r, service))
			}
		}
	}
	return why
}

// serviceOfServer returns the Service that the URL of an authentication server names. server may be nil.
func (h *Builder) serviceOfServer(server *forwardauth.Server) (snapshot.Key, bool) {
	if server == nil || server.URL == nil {
		return snapshot.Key{}, false
	}
	return h.upstreams.ServiceMeantBy(server.URL.Host)
}

// withholdFromAuthURL removes the headers only from the request to the server of auth-url. The route's backend still gets them.
func (h *Builder) withholdFromAuthURL(r *model.Route) {
	auth, _ := model.FilterOf[basicauth.Filter](r.Filters)
	service, meant := h.serviceOfServer(auth.External)
	if !meant {
		return
	}
	found := h.ForgeriesFor(r, service)
	if found.target == (snapshot.Key{}) {
		return
	}

	trusted := h.trustedNames(found.target)
	names := slices.Concat(trusted, found.ofRoute)
	for _, header := range auth.External.Headers {
		name := asBackendsRead(header[0])
		isMadeUp := model.IsIdentityHeader(name) && header[1] != "" && !strings.Contains(header[1], "$")
		if isMadeUp || slices.Contains(trusted, name) {
			names = append(names, strings.ToLower(header[0]))
		}
	}

	server := *auth.External
	server.Headers = slices.Clone(server.Headers)
	for _, name := range collection.SortedUnique(names, strings.Compare) {
		// These two hold credentials, which the server has to verify.
		if name != "authorization" && name != "cookie" {
			server.Headers = append(server.Headers, [2]string{name, ""})
		}
	}
	auth.External = &server
	r.Filters = append(withoutKind(r.Filters, auth.Kind()), auth)
}

// withholdFromServer protects the server of a policy or of an ExternalAuth filter, by removing the headers from the whole route.
// It returns why the route must be closed, or "".
func (h *Builder) withholdFromServer(c *ClaimedPath, r *model.Route, service snapshot.Key) string {
	found := h.ForgeriesFor(r, service)
	trusted := h.trustedNames(found.target)
	if len(trusted) == 0 {
		// This is the usual authentication server, which trusts no header. It must not cost the real backend its headers.
		return ""
	}

	// A snippet can set a header after it was removed, and before the server is asked. A check cannot be left out as a mirror can.
	program, _ := model.FilterOf[snippet.Filter](r.Filters)
	for _, rule := range program.RequestHeaders {
		if slices.Contains(trusted, asBackendsRead(rule.Name)) {
			why := fmt.Sprintf("a snippet sets the identity header %s, which the authentication server %s of another namespace trusts",
				rule.Name, found.target)
			advice := core.GrantAdvice(core.AliasesIn(service.Namespace), found.target)
			h.Problems = append(h.Problems, c.Version.Problem(c.Fields().Service, problem.RefNotPermitted, why+"; "+advice))
			return why
		}
	}
	return h.Withhold(c, r, found)
}

// trustedNames lists the identity headers that the routes of a Service fill in.
func (h *Builder) trustedNames(service snapshot.Key) []string {
	var names []string
	for header := range h.Inputs.Trusted[service] {
		names = append(names, header.Name)
	}
	return collection.SortedUnique(names, strings.Compare)
}
