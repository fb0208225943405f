// Package filter defines the interface of a filter: a feature that works on requests or responses, such as CORS or authentication.
// Each filter is a package below this one, which turns annotations or policies into the settings for its Lua handler. filter/all
// lists the filters, and docs/design/0010-steps.md explains the design. Filters do no I/O.
package filter

import (
	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// Filter is a struct that is pushed to the proxy as Encode writes it. It is never changed, so routes may share it.
//
// People see the names of its fields, its numbers and its booleans. They see a text only if its field has the tag "show":
//
//	plain    all of it
//	url      all but credentials and the values of the query
//	value    what is compared with a header, or made of headers, if it cannot be a token
//	headers  of a list of [name, value], the values that cannot be tokens
//	edits    the same of a list of [action, name, value]
//	hash     the SHA-256 of a key that is too long to be guessed
//	nothing  not even the names and numbers within it
type Filter interface {
	model.Filter
	Describer
}

// Resolver is a Filter that depends on other objects, or on its route. Fields with the tag `json:"-"` hold what it asks for.
type Resolver interface {
	// Resolve returns the filter for one route, or nil to leave it out. An error closes the route, and its text says why. The filter of a
	// policy is resolved once for all routes.
	Resolve(*Env) (Filter, error)
}

// Fitter is a Filter of a policy that depends on its route, or changes it.
type Fitter interface {
	// Fit is like Resolve. It is called for each route, when Env.Route has all filters of its object and of its policies.
	Fit(*Env) (Filter, error)
}

// Merger is a Filter of Gateway API or of a policy that depends on those before it. Any other replaces the one of its kind.
type Merger interface {
	// Behind returns the only filter of its kind for a route that has the given ones, and then this one.
	Behind(before []model.Filter) Filter
}

// BodyReader is a Filter that may need the whole body of a request. The uploads of its HTTPRoute are then buffered.
type BodyReader interface {
	ReadsBody() bool
}

// Hasher is a Filter of a policy that may check passwords. That takes a thread, which the profiles of Gateway API otherwise lack.
type Hasher interface {
	HashesPasswords() bool
}

// Access says whether a kind of filter keeps clients out.
type Access uint8

// The zero value is the safe one.
const (
	// Restricts makes the filter a check (docs/design/0025-protection.md), and each of its annotations that is not lenient a guard.
	Restricts Access = iota
	// MayRestrict is a check whose annotations are no guards. Kind.Ingress adds to Claim.Guards where their values call for it.
	MayRestrict
	// Open refuses nobody.
	Open
)

// Kind describes one type of Filter.
type Kind struct {
	// Zero is the zero value of the type.
	Zero   Filter
	Access Access
	// AdmitsAll marks a check that asks nobody who they are, such as a limit. It is no substitute for another check.
	AdmitsAll bool

	// Module runs the filter. It is named from lua/headgate/filter, and is "" for a filter that is never pushed: its Fit returns nil.
	Module string
	// Skippable is set if a request to an authentication server behind this gateway may do without the filter of its route.
	Skippable bool
	// Ignored are the pushed fields of a check that do not change who is admitted.
	Ignored []string

	// Annotations are parsed before Ingress is called, which adds the filter if they ask for it. Both may be nil.
	Annotations []annotations.Annotation
	Ingress     func(*Ingress)
	// Proofs cover the annotations that ingress-nginx has, too.
	Proofs []Proof
	// GatewayAPI is the zero value if Gateway API has no such filter.
	GatewayAPI RuleReader
	// Policy is the zero value if the filter has no block in an EdgePolicy. The block is a check unless Access is Open.
	Policy BlockReader

	// Shared describes what the filter gives to Env.Share.
	Shared []Shared
	// ReadsKey reports whether the filter may need an entry of a Secret. The daemon keeps no others. May be nil.
	ReadsKey func(key string, value []byte) bool
}

// Name is that of the filter in what is pushed.
func (k *Kind) Name() string { return k.Zero.Kind() }

// Shared is a type of value that is pushed once for all routes that name it. Its fields have the tags of a Filter.
type Shared struct {
	// Prefix begins the names of the values. The rest is a hash of the content.
	Prefix string
	Zero   Describer
	// ShowName is set if no secret can be guessed from that hash.
	ShowName bool
}

// Proof says how some annotations differ from those of ingress-nginx, and which test covers them. Names are patterns of path.Match
// with spaces between them. The first Proof that matches counts.
type Proof struct{ Names, Test, Difference string }

// Differences that several annotations have.
const (
	OwnNamespace = "The Secret must be in the namespace of the Ingress."
	EmptyCloses  = "An empty value closes the paths."
	NoEffect     = "Has no effect."
)

// Add appends a filter to those of a path, and counts the memory that it takes in the proxy.
func Add(to *claim.Filters, f Filter) {
	to.List, to.Bytes = append(to.List, f), to.Bytes+Size(f)
}

// Size is an upper bound of what a filter adds to a route. Whoever names a ConfigMap adds claim.MaxConfigMapBytes to
// claim.Filters.Bytes, and whoever names a URL adds URLBytes.
func Size(f Filter) int {
	const resolvedBytes = 352 // names of an upstream, a profile, a namespace and a shared value
	size := len(`"":,`) + len(f.Kind()) + len(Encode(f))
	if _, grows := f.(Resolver); grows {
		size += resolvedBytes
	}
	return size
}

// URLBytes bounds the host of a URL, which is pushed twice: by itself, and in the name of its upstream.
const URLBytes = 512
