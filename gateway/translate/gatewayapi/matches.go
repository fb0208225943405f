package gatewayapi

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// These are the limits of the CRDs. They are checked here too, because manifest files do not pass through an API server.
const (
	maxMatchPathBytes  = 1024
	maxMatchValues     = 16
	maxMatchValueBytes = 4096
)

var (
	matchName   = regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}$") // an HTTP token, such as a header name
	matchMethod = regexp.MustCompile(`^(GET|HEAD|POST|PUT|DELETE|CONNECT|OPTIONS|TRACE|PATCH)$`)
)

// matchReader translates one entry of a route rule's matches. An invalid match fails closed: the invalid conditions are dropped,
// so that it matches every request that the author may have meant, and Unreadable is set, so that those requests get an error.
type matchReader struct {
	// Match is the result. Its Value is the path, which is a prefix unless Exact or Regex is set. Unreadable holds the first error.
	claim.Match
	conditions model.Conditions // the conditions on the method, headers and query; they become Match.When
	ctx        *routeContext    // the route that is being translated, which collects the errors
	field      string           // the position of the match, such as "spec.rules[0].matches[1]"
}

// rawValueMatch is a header or query parameter match before validation.
type rawValueMatch struct{ name, kind, value string }

func httpMatch(ctx *routeContext, field string, spec gatewayv1.HTTPRouteMatch) claim.Match {
	m := matchReader{ctx: ctx, field: field, Match: claim.Match{Value: "/"}}
	if spec.Path != nil {
		m.readPath(valueOr(spec.Path.Type, gatewayv1.PathMatchPathPrefix), valueOr(spec.Path.Value, "/"))
	}
	method := string(valueOr(spec.Method, ""))
	if spec.Method == nil || matchMethod.MatchString(method) {
		m.conditions.Method = method
	} else {
		m.reportInvalid("method", "%s is not a method; write one in upper case, such as GET", problem.Quote(method))
	}
	var headers, query []rawValueMatch
	for _, h := range spec.Headers {
		kind := valueOr(h.Type, gatewayv1.HeaderMatchExact)
		headers = append(headers, rawValueMatch{name: model.Lower(string(h.Name)), kind: string(kind), value: h.Value})
	}
	for _, q := range spec.QueryParams {
		kind := valueOr(q.Type, gatewayv1.QueryParamMatchExact)
		query = append(query, rawValueMatch{name: string(q.Name), kind: string(kind), value: q.Value})
	}
	m.conditions.Headers = m.readValues("headers", headers)
	m.conditions.Query = m.readValues("queryParams", query)
	return m.result()
}

func grpcMatch(ctx *routeContext, field string, spec gatewayv1.GRPCRouteMatch) claim.Match {
	m := matchReader{ctx: ctx, field: field, Match: claim.Match{Value: "/", GRPC: true}}
	if call := spec.Method; call != nil {
		m.readGRPCMethod(valueOr(call.Type, gatewayv1.GRPCMethodMatchExact), valueOr(call.Service, ""), valueOr(call.Method, ""))
	}
	var headers []rawValueMatch
	for _, h := range spec.Headers {
		kind := valueOr(h.Type, gatewayv1.GRPCHeaderMatchExact)
		headers = append(headers, rawValueMatch{name: model.Lower(string(h.Name)), kind: string(kind), value: h.Value})
	}
	m.conditions.Headers = m.readValues("headers", headers)
	return m.result()
}

func (m *matchReader) result() claim.Match {
	// When stays nil if only the path counts.
	if conditions := m.conditions; !conditions.Equal(&model.Conditions{}) {
		m.When = &conditions
	}
	return m.Match
}

// reportInvalid reports an invalid field, and marks the match as unreadable.
func (m *matchReader) reportInvalid(field, format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	m.ctx.reportUnsupported(m.field+"."+field, message)
	m.Unreadable = cmp.Or(m.Unreadable, message)
}

// readPath sets the path of the match. A path that is too long or of an unknown type is marked as a regex, because a later stage
// reduces an invalid regex to its literal prefix, and rejects all requests that start with that prefix.
func (m *matchReader) readPath(kind gatewayv1.PathMatchType, text string) {
	switch {
	case len(text) > maxMatchPathBytes:
		m.reportInvalid("path.value", "the path has %d bytes; write at most %d", len(text), maxMatchPathBytes)
		m.Value = text[:maxMatchPathBytes]
		m.Regex = true
	case kind == gatewayv1.PathMatchRegularExpression:
		m.Value = text
		m.Regex = true
	case kind == gatewayv1.PathMatchExact, kind == gatewayv1.PathMatchPathPrefix:
		m.Exact = kind == gatewayv1.PathMatchExact
		m.readPlainPath(text)
	default:
		m.reportInvalid("path.type", "%s is not a type of path; write Exact, PathPrefix or RegularExpression", problem.Quote(string(kind)))
		m.Value = text
		m.Regex = true
	}
}

// readPlainPath decodes and normalizes an Exact or PathPrefix path in the way that nginx treats request paths.
// A path that is not in normal form, such as "/a//b", is invalid because no request could match it.
func (m *matchReader) readPlainPath(text string) {
	decoded, err := url.PathUnescape(text)
	if err != nil {
		m.reportInvalid("path.value", "%s has a %% that begins no escape; write %%25 for it", problem.Quote(text))
		decoded = text
	}
	m.Value = path.Clean("/" + decoded)
	normalized := m.Value
	if strings.HasSuffix(decoded, "/") && normalized != "/" {
		normalized += "/"
	}
	// A trailing slash is significant only in an exact match.
	if m.Exact {
		m.Value = normalized
	}
	if decoded != normalized {
		m.reportInvalid("path.value", "no request has the path %s; write %s", problem.Quote(text), problem.Quote(normalized))
	}
}

// readGRPCMethod converts a gRPC service and method into a match on the request path, which is "/service/method".
func (m *matchReader) readGRPCMethod(kind gatewayv1.GRPCMethodMatchType, service, method string) {
	switch {
	case service == "" && method == "":
		m.reportInvalid("method", "neither service nor method is set; write one, or leave the field out to match every call")
	case max(len(service), len(method)) > maxMatchPathBytes:
		m.reportInvalid("method", "service or method is too long; write at most %d bytes", maxMatchPathBytes)
	case kind == gatewayv1.GRPCMethodMatchRegularExpression:
		m.Value = segmentPattern(service) + segmentPattern(method)
		m.Regex = true
	case kind != gatewayv1.GRPCMethodMatchExact:
		m.reportInvalid("method.type", "%s is not a type of match; write Exact or RegularExpression", problem.Quote(string(kind)))
	case strings.Contains(service+method, "/"):
		m.reportInvalid("method", "service or method holds a slash; write them apart, such as service: shop.Cart and method: Add")
		m.Value = path.Clean("/" + service + "/" + method)
	case service == "":
		m.Value = segmentPattern("") + "/" + regexp.QuoteMeta(method)
		m.Regex = true
	case method == "":
		// Match all methods by prefix. A fully qualified service name may start with a dot, which is not part of the path.
		m.Value = "/" + strings.TrimPrefix(service, ".")
	default:
		m.Value = "/" + strings.TrimPrefix(service, ".") + "/" + method
		m.Exact = true
	}
}

// segmentPattern turns a regex for a service or method into a regex for a slash and one path segment.
// An empty pattern matches any segment.
// "^" and "$" would anchor to the whole path, so they are replaced by lookarounds for the segment's start and end.
func segmentPattern(pattern string) string {
	if pattern == "" {
		return "/[^/]+"
	}
	var inner strings.Builder
	inClass := false // inside [...], where "^" and "$" are not anchors
	for i := 0; i < len(pattern); i++ {
		switch c := pattern[i]; {
		case c == '\\' && i+1 < len(pattern):
			inner.WriteString(pattern[i : i+2]) // Copy the backslash and the escaped character.
			i++
		case c == '^' && !inClass:
			inner.WriteString("(?<=/)") // directly after a slash
		case c == '$' && !inClass:
			inner.WriteString("(?![^/])") // directly before a slash or the end of the path
		case c == '[' || c == ']':
			inClass = c == '['
			inner.WriteByte(c)
		default:
			inner.WriteByte(c)
		}
	}
	return "/(?:" + inner.String() + ")"
}

// readValues translates header or query parameter matches. Only the first entry for each name counts.
// An entry with an invalid value or type matches whenever the name is present.
func (m *matchReader) readValues(listField string, entries []rawValueMatch) []model.ValueMatch {
	if len(entries) > maxMatchValues {
		m.reportInvalid(listField, "there are %d entries; write at most %d", len(entries), maxMatchValues)
		entries = entries[:maxMatchValues]
	}
	var matches []model.ValueMatch
	for i, entry := range entries {
		field := fmt.Sprintf("%s[%d]", listField, i)
		v := model.ValueMatch{Name: entry.name, Type: model.ValuePresent}
		switch {
		case slices.ContainsFunc(matches, func(other model.ValueMatch) bool { return other.Name == entry.name }):
			continue
		case !matchName.MatchString(entry.name):
			m.reportInvalid(field+".name", "%s is not a name; write letters, digits and \"-\"", model.QuoteWord(entry.name))
			continue
		case entry.value == "" || len(entry.value) > maxMatchValueBytes:
			m.reportInvalid(field+".value", "the value has %d bytes; write 1 to %d", len(entry.value), maxMatchValueBytes)
		case entry.kind == string(gatewayv1.HeaderMatchExact):
			v.Type = model.ValueExact
			v.Value = entry.value
		case entry.kind == string(gatewayv1.HeaderMatchRegularExpression):
			v.Type = model.ValueRegex
			v.Value = entry.value
		default:
			m.reportInvalid(field+".type", "%s is not a type of match; write Exact or RegularExpression", problem.Quote(entry.kind))
		}
		matches = append(matches, v)
	}
	return matches
}
