package framework

import (
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// SetHeader replaces what a filter does to a header. The value "" removes the header.
func SetHeader(f *gatewayv1.HTTPHeaderFilter, name, value string) {
	f.Set = slices.DeleteFunc(f.Set, func(old gatewayv1.HTTPHeader) bool { return strings.EqualFold(string(old.Name), name) })
	f.Remove = slices.DeleteFunc(f.Remove, func(old string) bool { return strings.EqualFold(old, name) })
	if value = strings.Join(strings.Fields(value), " "); value == "" { // a block of YAML has line breaks
		f.Remove = append(f.Remove, name)
	} else {
		f.Set = append(f.Set, gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(name), Value: value})
	}
}

// ReplacePrefix is for a rule whose only match is a prefix.
func ReplacePrefix(with string) *gatewayv1.HTTPPathModifier {
	return &gatewayv1.HTTPPathModifier{Type: gatewayv1.PrefixMatchHTTPPathModifier, ReplacePrefixMatch: &with}
}

// ReplacePath replaces the whole path.
func ReplacePath(with string) *gatewayv1.HTTPPathModifier {
	return &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: &with}
}

// As gives texts a type of Gateway API.
func As[T ~string](texts []string) (all []T) {
	for _, text := range texts {
		all = append(all, T(text))
	}
	return all
}

// OnlyHeaders returns the allowedResponseHeaders of an ExternalAuth that copies no others. To Gateway API, an empty list means all.
func OnlyHeaders(names []string) []string {
	if len(names) == 0 {
		return []string{"X-None"}
	}
	return names
}

// SetRetry has a rule retry failed connections and some statuses. from has the number of attempts.
func (r *Rule) SetRetry(from Field, attempts int, codes []int) {
	const most = 8
	if attempts > most {
		from.Differs("a request is retried at most %d times", most)
	}
	r.Retry = &gatewayv1.HTTPRouteRetry{Attempts: new(min(attempts, most))}
	for _, code := range codes {
		if code < 400 || code > 599 {
			from.Differs("status %d is not retried; headgate retries only 400 to 599", code)
			continue
		}
		r.Retry.Codes = append(r.Retry.Codes, gatewayv1.HTTPRouteRetryStatusCode(code))
	}
}
