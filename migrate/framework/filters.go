package framework

import (
	"cmp"
	"slices"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// SetHeader makes a filter set a header, replacing any earlier edit of that header. The value "" removes the header.
func SetHeader(f *gatewayv1.HTTPHeaderFilter, name, value string) {
	f.Set = slices.DeleteFunc(f.Set, func(old gatewayv1.HTTPHeader) bool { return strings.EqualFold(string(old.Name), name) })
	f.Remove = slices.DeleteFunc(f.Remove, func(old string) bool { return strings.EqualFold(old, name) })
	// Collapse whitespace, because a YAML block scalar has line breaks.
	value = strings.Join(strings.Fields(value), " ")
	if value == "" {
		f.Remove = append(f.Remove, name)
	} else {
		f.Set = append(f.Set, gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(name), Value: value})
	}
}

// ReplacePrefix returns a rewrite of the matched prefix. It is valid only in a rule whose single match is a PathPrefix.
func ReplacePrefix(with string) *gatewayv1.HTTPPathModifier {
	return &gatewayv1.HTTPPathModifier{Type: gatewayv1.PrefixMatchHTTPPathModifier, ReplacePrefixMatch: &with}
}

// ReplacePath returns a rewrite of the whole path.
func ReplacePath(with string) *gatewayv1.HTTPPathModifier {
	return &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: &with}
}

// RedirectPath returns the path of a redirect to a fixed URL. headgate appends the request's query unless the path has a "?".
func RedirectPath(path string) *gatewayv1.HTTPPathModifier {
	if !strings.ContainsAny(path, "?#") {
		path = cmp.Or(path, "/") + "?"
	}
	return ReplacePath(path)
}

// As converts strings to a string type of Gateway API, as in As[gatewayv1.Hostname](hosts).
func As[T ~string](texts []string) (all []T) {
	for _, text := range texts {
		all = append(all, T(text))
	}
	return all
}

// OnlyHeaders returns the value of allowedResponseHeaders for an ExternalAuth filter that copies only the given headers. An empty
// list would remove the server's headers from the request, and cause a warning. So if no header is to be copied, it gets a dummy name.
func OnlyHeaders(names []string) []string {
	if len(names) == 0 {
		return []string{"X-None"}
	}
	return names
}

// CheckAuthTimeout reports how long the old gateway has waited for an authorization server, because headgate's timeout is fixed.
func CheckAuthTimeout(at Field, timeout time.Duration) {
	const fixed, message = 10 * time.Second, "headgate waits %s for the authorization server"
	if timeout > fixed {
		at.Differs(message, fixed)
	} else if at.Exists() {
		at.Note(message, fixed)
	}
}

func (r *Rule) SetRetry(sourceField Field, attempts int, codes []int) {
	const maxAttempts = 8
	if attempts > maxAttempts {
		sourceField.Differs("a request is retried at most %d times", maxAttempts)
	}
	r.Retry = &gatewayv1.HTTPRouteRetry{Attempts: new(min(attempts, maxAttempts))}
	for _, code := range codes {
		if code < 400 || code > 599 {
			sourceField.Differs("status %d is not retried; headgate retries only 400 to 599", code)
			continue
		}
		r.Retry.Codes = append(r.Retry.Codes, gatewayv1.HTTPRouteRetryStatusCode(code))
	}
}
