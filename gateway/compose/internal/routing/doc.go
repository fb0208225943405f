// Package routing makes one route from one path, in the same way for Ingresses and for Gateway API. It looks up the backend, resolves the
// filters, and chooses the nginx profile, which is the set of directives that the route needs in nginx.conf. Start with Builder.Route.
//
// Routes are built in units: one host of Ingresses, one HTTPRoute or GRPCRoute, or one EdgePolicy. A Builder records every object that
// its unit reads, and the Stage uses those records to find the units that a change affects.
package routing
