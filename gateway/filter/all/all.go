// Package all registers every kind of filter, in the order in which the filters run. lua/headgate/filter/order.lua is generated from it.
package all

//go:generate go test . -run TestLuaHasTheSameList -update

import (
	"slices"
	"strings"
	"sync"

	"headgate/gateway/annotations"
	"headgate/gateway/filter"
	"headgate/gateway/filter/allow"
	"headgate/gateway/filter/authenticate"
	"headgate/gateway/filter/basicauth"
	"headgate/gateway/filter/breaker"
	"headgate/gateway/filter/cache"
	"headgate/gateway/filter/canary"
	"headgate/gateway/filter/clientcertificate"
	"headgate/gateway/filter/clients"
	"headgate/gateway/filter/compress"
	"headgate/gateway/filter/cors"
	"headgate/gateway/filter/delivery"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/filter/forward"
	"headgate/gateway/filter/forwardauth"
	"headgate/gateway/filter/headers"
	"headgate/gateway/filter/inspection"
	"headgate/gateway/filter/limits"
	"headgate/gateway/filter/maintenance"
	"headgate/gateway/filter/mirror"
	"headgate/gateway/filter/newtrace"
	"headgate/gateway/filter/plugins"
	"headgate/gateway/filter/proxying"
	"headgate/gateway/filter/ratelimit"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/filter/respond"
	"headgate/gateway/filter/responserewrite"
	"headgate/gateway/filter/rewrite"
	"headgate/gateway/filter/snippet"
)

var kinds = sync.OnceValue(func() []filter.Kind { //nolint:gochecknoglobals // never changed, and needed for every object
	return []filter.Kind{
		// This comes first, so that it sees only the response headers that the backend has sent.
		responserewrite.Kind(),

		clientcertificate.Kind(),
		newtrace.Kind(),

		cors.Kind(),
		snippet.Kind(),
		redirect.Kind(),

		ratelimit.Kind(),

		clients.Kind(),

		maintenance.Kind(),

		basicauth.Kind(),
		forwardauth.Kind(),

		authenticate.Kind(),
		allow.Kind(),

		// Rate limits from policies. Only the limits per user run at this position. The limits per client IP use an earlier hook (phase of the
		// request), and so run before authentication.
		limits.Kind(),

		forward.Kind(),

		plugins.Kind(),

		// A fixed response, which is only sent after all access checks have passed.
		respond.Kind(),

		canary.Kind(),
		inspection.Kind(),
		mirror.Kind(),

		// The cache, which must know the backend.
		cache.Kind(),

		breaker.Kind(),

		// Compression and other settings of policies, which nginx applies itself.
		compress.Kind(),
		proxying.Kind(),

		errorpages.Kind(),
		errorpages.PagesKind(),
		rewrite.Kind(),
		headers.RequestKind(),
		headers.ResponseKind(),

		// TLS, timeouts and retries towards the backend. This filter comes last, because it builds on the connection pool and the cookies that
		// other filters have set.
		delivery.Kind(),
	}
})

// Kinds lists the kinds in the order in which the proxy calls each of their hooks. The slice must not be changed.
func Kinds() []filter.Kind { return kinds() }

// Annotations lists every annotation of an Ingress that headgate serves, sorted by name.
func Annotations() []annotations.Annotation {
	list := annotations.RoutingAnnotations()
	for _, kind := range Kinds() {
		for _, a := range kind.Annotations {
			a.RestrictsAccess = kind.Access == filter.Restricts && !a.DefaultIfInvalid
			list = append(list, a)
		}
	}
	slices.SortFunc(list, func(a, b annotations.Annotation) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// NewReader returns a parser for all Annotations. prefix is the part of their names before the "/", and "" means annotations.DefaultPrefix.
func NewReader(prefix string) *annotations.Reader {
	return annotations.NewReader(prefix, Annotations())
}

// ReadsKey reports whether some filter may need an entry of a Secret.
func ReadsKey(key string, value []byte) bool {
	// Search backwards for speed: a Secret may have 10,000 entries, and the plugins filter, which is late in the list,
	// has the cheapest test and accepts most entries.
	kinds := Kinds()
	for _, kind := range slices.Backward(kinds) {
		if reads := kind.ReadsKey; reads != nil && reads(key, value) {
			return true
		}
	}
	return false
}
