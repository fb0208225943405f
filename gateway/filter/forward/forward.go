// Package forward implements the EdgePolicy block "forward", which passes the user's identity claims to the backend as headers.
// It counts as access control and fails closed, because backends trust these headers, and without the filter a client could forge them.
package forward

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/claims"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/lazyregexp"
)

// Kind returns this filter's entry in the list of all filter kinds.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype: Filter{},
		Access:    filter.Restricts,
		AdmitsAll: true, // it identifies no client, so it cannot substitute for another access check
		Module:    "forward.handler",
		Policy:    filter.ReadsBlock("forward", readBlock),
	}
}

// Spec is the block as users write it. It maps the name of a header to the name of a claim, as in {X-User: email}.
type Spec map[string]string

func (Spec) Doc() string {
	return "Passes claims to the pod as request headers. For example, X-User: email sends the email claim in the header X-User. " +
		"Client headers with these names are always removed."
}

// Filter has one entry for each of the route's policies, from the most general to the most specific.
type Filter struct {
	List []Entry `json:"list"`
}

// Entry is the block of one policy.
type Entry struct {
	filter.Origin
	// Headers lists pairs of a header's name and a claim's name, such as {"X-User", "email"}.
	Headers [][2]string `json:"headers" show:"plain"`
}

var (
	validHeaderName = lazyregexp.New(`^[A-Za-z][A-Za-z0-9-]{0,127}$`)
	// reservedHeader matches the headers that the gateway sets itself, or whose original value it needs.
	reservedHeader = lazyregexp.New(
		`^(authorization|cookie|host|connection|keep-alive|te|trailer|upgrade|expect|proxy|cdn-loop|content-length|transfer-encoding|` +
			`x-request-id|x-real-ip|x-scheme|x-(original-)?forwarded-(for|host)|x-forwarded-(port|proto|scheme))$`)
)

// MaySet reports whether a policy may set the named header in requests to the backend.
func MaySet(name string) bool {
	return validHeaderName.MatchString(name) && !reservedHeader.MatchString(strings.ToLower(name))
}

func readBlock(b *filter.Block, spec *Spec) {
	if len(*spec) == 0 {
		b.Refuse("", "no header is named; write one such as {X-User: sub}, or remove the field")
	}
	b.CheckMaxLength("", len(*spec), claims.MaxNames)
	entry := Entry{Origin: b.Origin}
	seen := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(*spec)) {
		lowerName := strings.ToLower(name)
		claim := (*spec)[name]
		switch err := claims.CheckName(claim); {
		case !validHeaderName.MatchString(name):
			b.Refuse("", `%s is not a header name; write letters, digits and "-"`, problem.Quote(name))
		case reservedHeader.MatchString(lowerName):
			b.Refuse("."+name, "header %s cannot hold a claim; write one such as X-User", name)
		case seen[lowerName]:
			b.Refuse("."+name, "header %s is named twice; remove one", name)
		case err != nil:
			b.Refuse("."+name, "%v", err)
		}
		entry.Headers = append(entry.Headers, [2]string{name, claim})
		seen[lowerName] = true
	}
	b.Add(Filter{List: []Entry{entry}})
}

// NoClaim is the claim name for a header that is only removed. Users cannot write it in a policy.
const NoClaim = ""

// Removing returns a filter that removes headers from the client's request, and sets none.
func Removing(origin filter.Origin, names []string) Filter {
	entry := Entry{Origin: origin}
	for _, name := range names {
		entry.Headers = append(entry.Headers, [2]string{name, NoClaim})
	}
	return Filter{List: []Entry{entry}}
}

func (Filter) Kind() string { return "forward" }

func (f Filter) MergeAfter(before []model.Filter) filter.Filter {
	earlier, _ := model.FilterOf[Filter](before)
	return Filter{List: slices.Concat(earlier.List, f.List)}
}

func (f Filter) Describe() (settings filter.Settings) {
	for _, e := range f.List {
		var headers []string
		for _, pair := range e.Headers {
			header, claim := pair[0], pair[1]
			headers = append(headers, header+": "+cmp.Or(claim, "(removed)"))
		}
		settings = settings.Add("forward of "+e.Policy, strings.Join(headers, ", "))
	}
	return settings
}
