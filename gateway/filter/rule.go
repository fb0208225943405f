package filter

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// Rule reads one filter of a rule of an HTTPRoute or GRPCRoute into Filters. Its methods name fields from that filter on: ".maxAge".
type Rule struct {
	Route RouteContext
	// Field is that of the filter: "spec.rules[0].filters[1]".
	Field   string
	Match   claim.Match
	Filters claim.Filters
}

// RouteContext is the route that a Rule belongs to. Fields are named in full.
type RouteContext interface {
	// Unsupported makes the rule of the field invalid.
	Unsupported(field, message string)
	Warn(field, message string)
	// Callee resolves a backend. If Backend.Invalid is set, that has been reported.
	Callee(field string, ref gatewayv1.BackendObjectReference) claim.Callee
}

// RuleReader reads one type of filter of Gateway API.
type RuleReader struct {
	Type gatewayv1.HTTPRouteFilterType
	// Read also clears the field that it has read.
	Read func(*Rule, *gatewayv1.HTTPRouteFilter)
}

// Reads makes the RuleReader of a type. Gateway API has its settings, a *T, in the field of the same name.
func Reads[T any](name gatewayv1.HTTPRouteFilterType, read func(*Rule, *T)) RuleReader {
	field, _ := reflect.TypeFor[gatewayv1.HTTPRouteFilter]().FieldByName(string(name))
	written, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return RuleReader{name, func(r *Rule, f *gatewayv1.HTTPRouteFilter) {
		r.Field += "." + written
		settings := reflect.ValueOf(f).Elem().FieldByIndex(field.Index)
		if settings.IsNil() {
			r.Refuse("", "the type of the filter needs the field %s; add it, or change the type", written)
			return
		}
		read(r, settings.Interface().(*T))
		settings.SetZero()
	}}
}

// Add gives the rule a filter.
func (r *Rule) Add(f Filter) { Add(&r.Filters, f) }

// Refuse reports a field. The requests get 500: a filter is never skipped, because it may keep clients out.
func (r *Rule) Refuse(field, format string, args ...any) {
	if r.Filters.Invalid == "" {
		r.Filters.Invalid = fmt.Sprintf(format, args...)
		r.Route.Unsupported(r.Field+field, r.Filters.Invalid)
	}
}

// Warn reports a field that the rule is served in spite of.
func (r *Rule) Warn(field, message string) { r.Route.Warn(r.Field+field, message) }

// AtMost checks the length of a list or a text, as an API server would.
func (r *Rule) AtMost(field string, length, most int) {
	if length > most {
		r.Refuse(field, "its length is %d; write at most %d", length, most)
	}
}

// Callee resolves the backendRef of the filter. If Backend.Invalid is set, that has been reported.
func (r *Rule) Callee(ref gatewayv1.BackendObjectReference) claim.Callee {
	to := r.Route.Callee(r.Field+".backendRef", ref)
	r.Filters.Callees = append(r.Filters.Callees, to)
	return to
}

// MaxRuleList is the limit of the CRDs for lists of names and origins.
const MaxRuleList = 64

var token = regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}$")

// Token checks the name of a header or a method.
func (r *Rule) Token(field, text string) {
	if !token.MatchString(text) {
		r.Refuse(field, `%s is not a valid name; write letters, digits and "-"`, model.QuoteWord(text))
	}
}

// Tokens reads a list of such names.
func Tokens[T ~string](r *Rule, field string, list []T) []string {
	r.AtMost(field, len(list), MaxRuleList)
	var names []string
	for i, name := range list {
		r.Token(fmt.Sprintf("%s[%d]", field, i), string(name))
		names = append(names, string(name))
	}
	return names
}

// Or returns the value of an optional field, or what its absence means.
func Or[T any](field *T, unset T) T {
	if field == nil {
		return unset
	}
	return *field
}
