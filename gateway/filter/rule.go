package filter

import (
	"fmt"
	"reflect"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/internal/lazyregexp"
)

// Rule is the context for parsing one filter of an HTTPRoute or GRPCRoute rule. The field argument of its methods is a path relative to
// that filter, such as ".maxAge".
type Rule struct {
	Route RouteContext
	// Field is the path of the filter, such as "spec.rules[0].filters[1]".
	Field   string
	Match   claim.Match // the rule's path match
	Filters claim.Filters
}

// RouteContext is the route object that a Rule belongs to. Its methods take full field paths.
type RouteContext interface {
	// Unsupported reports a field, and makes the rule that contains it invalid.
	Unsupported(field, message string)
	Warn(field, message string)
	// Callee resolves a backend that a filter calls, such as a mirror. If Backend.Invalid is set, the problem is already reported.
	Callee(field string, ref gatewayv1.BackendObjectReference) claim.Callee
}

// RuleReader reads one type of filter of Gateway API.
type RuleReader struct {
	Type gatewayv1.HTTPRouteFilterType
	// Read parses the filter's settings, and then clears their field in the HTTPRouteFilter. If a field such as f.URLRewrite is still set
	// afterwards, the caller knows that the user has mixed the settings of two types.
	Read func(*Rule, *gatewayv1.HTTPRouteFilter)
}

// Reads returns the RuleReader for a filter type. It finds that field of HTTPRouteFilter by reflection, so the field must be named like the
// filter type, and have the type *T.
func Reads[T any](name gatewayv1.HTTPRouteFilterType, read func(*Rule, *T)) RuleReader {
	settingsField, _ := reflect.TypeFor[gatewayv1.HTTPRouteFilter]().FieldByName(string(name))
	jsonName, _, _ := strings.Cut(settingsField.Tag.Get("json"), ",")
	return RuleReader{Type: name, Read: func(r *Rule, f *gatewayv1.HTTPRouteFilter) {
		r.Field += "." + jsonName // Problems are reported below the settings, as in "filters[0].requestRedirect".
		settings := reflect.ValueOf(f).Elem().FieldByIndex(settingsField.Index)
		if settings.IsNil() {
			r.Refuse("", "the type of the filter needs the field %s; add it, or change the type", jsonName)
			return
		}
		read(r, settings.Interface().(*T))
		settings.SetZero()
	}}
}

func (r *Rule) Add(f Filter) { Add(&r.Filters, f) }

// Refuse reports an invalid field. The rule's requests then get 500. An invalid filter is never just skipped,
// because it may restrict access.
func (r *Rule) Refuse(field, format string, args ...any) {
	if r.Filters.Invalid == "" {
		r.Filters.Invalid = fmt.Sprintf(format, args...)
		r.Route.Unsupported(r.Field+field, r.Filters.Invalid)
	}
}

func (r *Rule) Warn(field, message string) { r.Route.Warn(r.Field+field, message) }

// An API server would enforce the same limit.
func (r *Rule) CheckMaxLength(field string, length, maxLength int) {
	if length > maxLength {
		r.Refuse(field, "its length is %d; write at most %d", length, maxLength)
	}
}

func (r *Rule) Callee(ref gatewayv1.BackendObjectReference) claim.Callee {
	callee := r.Route.Callee(r.Field+".backendRef", ref)
	r.Filters.Callees = append(r.Filters.Callees, callee)
	return callee
}

// MaxRuleList is the maximum length that the Gateway API CRDs allow for lists of names and origins.
const MaxRuleList = 64

var tokenPattern = lazyregexp.New("^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}$")

// IsToken reports whether text is a token (RFC 9110 section 5.6.2) of up to 256 characters, such as the name of a header or a cookie.
func IsToken(text string) bool { return tokenPattern.MatchString(text) }

func (r *Rule) CheckToken(field, text string) {
	if !IsToken(text) {
		r.Refuse(field, `%s is not a valid name; write letters, digits and "-"`, model.QuoteWord(text))
	}
}

// Tokens validates a list of header or method names, and converts it to strings.
func Tokens[T ~string](r *Rule, field string, list []T) []string {
	r.CheckMaxLength(field, len(list), MaxRuleList)
	var names []string
	for i, name := range list {
		r.CheckToken(fmt.Sprintf("%s[%d]", field, i), string(name))
		names = append(names, string(name))
	}
	return names
}

// ValueOr returns the value of an optional field, or defaultValue if the field is nil.
func ValueOr[T any](field *T, defaultValue T) T {
	if field == nil {
		return defaultValue
	}
	return *field
}
