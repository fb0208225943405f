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
	matchName   = regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}$")
	matchMethod = regexp.MustCompile(`^(GET|HEAD|POST|PUT|DELETE|CONNECT|OPTIONS|TRACE|PATCH)$`)
)

// matchReader translates one entry of a route rule's matches. An invalid match fails closed: the invalid conditions are dropped,
// so that it matches every request that the author may have meant, and Unreadable is set, so that those requests get an error.
type matchReader struct {
	claim.Match
	when  model.Conditions
	ctx   *routeContext
	field string
}

// writtenValue is a header or query parameter match before validation.
type writtenValue struct{ name, kind, value string }

func httpMatch(ctx *routeContext, field string, spec gatewayv1.HTTPRouteMatch) claim.Match {
	m := matchReader{ctx: ctx, field: field, Match: claim.Match{Value: "/"}}
	if spec.Path != nil {
		m.readPath(value(spec.Path.Type, gatewayv1.PathMatchPathPrefix), value(spec.Path.Value, "/"))
	}
	if method := string(value(spec.Method, "")); spec.Method == nil || matchMethod.MatchString(method) {
		m.when.Method = method
	} else {
		m.refuse("method", "%s is not a method; write one in upper case, such as GET", problem.Quote(method))
	}
	var headers, query []writtenValue
	for _, h := range spec.Headers {
		headers = append(headers, writtenValue{model.Lower(string(h.Name)), string(value(h.Type, gatewayv1.HeaderMatchExact)), h.Value})
	}
	for _, q := range spec.QueryParams {
		query = append(query, writtenValue{string(q.Name), string(value(q.Type, gatewayv1.QueryParamMatchExact)), q.Value})
	}
	m.when.Headers, m.when.Query = m.readValues("headers", headers), m.readValues("queryParams", query)
	return m.result()
}

func grpcMatch(ctx *routeContext, field string, spec gatewayv1.GRPCRouteMatch) claim.Match {
	m := matchReader{ctx: ctx, field: field, Match: claim.Match{Value: "/", GRPC: true}}
	if call := spec.Method; call != nil {
		m.readCall(value(call.Type, gatewayv1.GRPCMethodMatchExact), value(call.Service, ""), value(call.Method, ""))
	}
	var headers []writtenValue
	for _, h := range spec.Headers {
		headers = append(headers, writtenValue{model.Lower(string(h.Name)), string(value(h.Type, gatewayv1.GRPCHeaderMatchExact)), h.Value})
	}
	m.when.Headers = m.readValues("headers", headers)
	return m.result()
}

func (m *matchReader) result() claim.Match {
	if when := m.when; !when.Equal(&model.Conditions{}) {
		m.When = &when
	}
	return m.Match
}

// refuse reports an invalid field, and marks the match as unreadable.
func (m *matchReader) refuse(field, format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	m.ctx.unsupported(m.field+"."+field, message)
	m.Unreadable = cmp.Or(m.Unreadable, message)
}

func (m *matchReader) readPath(kind gatewayv1.PathMatchType, text string) {
	switch {
	case len(text) > maxMatchPathBytes:
		m.refuse("path.value", "the path has %d bytes; write at most %d", len(text), maxMatchPathBytes)
		m.Value = text[:maxMatchPathBytes]
		m.Regex = true
	case kind == gatewayv1.PathMatchRegularExpression:
		m.Value = text
		m.Regex = true
	case kind == gatewayv1.PathMatchExact, kind == gatewayv1.PathMatchPathPrefix:
		m.Exact = kind == gatewayv1.PathMatchExact
		m.readPlainPath(text)
	default:
		m.refuse("path.type", "%s is not a type of path; write Exact, PathPrefix or RegularExpression", problem.Quote(string(kind)))
		m.Value = text
		m.Regex = true
	}
}

// readPlainPath decodes and normalizes an Exact or PathPrefix path in the way that nginx treats request paths.
// A path that is not in normal form, such as "/a//b", is invalid because no request could match it.
func (m *matchReader) readPlainPath(text string) {
	decoded, err := url.PathUnescape(text)
	if err != nil {
		m.refuse("path.value", "%s has a %% that begins no escape; write %%25 for it", problem.Quote(text))
		decoded = text
	}
	m.Value = path.Clean("/" + decoded)
	normal := m.Value
	if strings.HasSuffix(decoded, "/") && normal != "/" {
		normal += "/"
	}
	if m.Exact {
		m.Value = normal
	}
	if decoded != normal {
		m.refuse("path.value", "no request has the path %s; write %s", problem.Quote(text), problem.Quote(normal))
	}
}

// readCall converts a gRPC service and method into a match on the request path, which is "/service/method".
func (m *matchReader) readCall(kind gatewayv1.GRPCMethodMatchType, service, method string) {
	switch {
	case service == "" && method == "":
		m.refuse("method", "neither service nor method is set; write one, or leave the field out to match every call")
	case max(len(service), len(method)) > maxMatchPathBytes:
		m.refuse("method", "service or method is too long; write at most %d bytes", maxMatchPathBytes)
	case kind == gatewayv1.GRPCMethodMatchRegularExpression:
		m.Value = elementPattern(service) + elementPattern(method)
		m.Regex = true
	case kind != gatewayv1.GRPCMethodMatchExact:
		m.refuse("method.type", "%s is not a type of match; write Exact or RegularExpression", problem.Quote(string(kind)))
	case strings.Contains(service+method, "/"):
		m.refuse("method", "service or method holds a slash; write them apart, such as service: shop.Cart and method: Add")
		m.Value = path.Clean("/" + service + "/" + method)
	case service == "":
		m.Value = elementPattern("") + "/" + regexp.QuoteMeta(method)
		m.Regex = true
	case method == "":
		m.Value = "/" + strings.TrimPrefix(service, ".")
	default:
		m.Value = "/" + strings.TrimPrefix(service, ".") + "/" + method
		m.Exact = true
	}
}

// elementPattern turns a regex for a service or method into a regex for a slash and one path segment. An empty pattern matches any
// segment.
// "^" and "$" would anchor to the whole path, so they are replaced by lookarounds for the segment's start and end.
func elementPattern(pattern string) string {
	if pattern == "" {
		return "/[^/]+"
	}
	var inner strings.Builder
	inClass := false
	for i := 0; i < len(pattern); i++ {
		switch c := pattern[i]; {
		case c == '\\' && i+1 < len(pattern):
			i++
			inner.WriteString(pattern[i-1 : i+1])
		case c == '^' && !inClass:
			inner.WriteString("(?<=/)")
		case c == '$' && !inClass:
			inner.WriteString("(?![^/])")
		default:
			inClass = c == '[' || inClass && c != ']'
			inner.WriteByte(c)
		}
	}
	return "/(?:" + inner.String() + ")"
}

// readValues translates header or query parameter matches. Only the first entry for each name counts.
// An entry with an invalid value or type matches whenever the name is present.
func (m *matchReader) readValues(list string, written []writtenValue) []model.ValueMatch {
	if len(written) > maxMatchValues {
		m.refuse(list, "there are %d entries; write at most %d", len(written), maxMatchValues)
		written = written[:maxMatchValues]
	}
	var all []model.ValueMatch
	for i, w := range written {
		field := fmt.Sprintf("%s[%d]", list, i)
		v := model.ValueMatch{Name: w.name, Type: model.ValuePresent}
		switch {
		case slices.ContainsFunc(all, func(other model.ValueMatch) bool { return other.Name == w.name }):
			continue
		case !matchName.MatchString(w.name):
			m.refuse(field+".name", "%s is not a name; write letters, digits and \"-\"", model.QuoteWord(w.name))
			continue
		case w.value == "" || len(w.value) > maxMatchValueBytes:
			m.refuse(field+".value", "the value has %d bytes; write 1 to %d", len(w.value), maxMatchValueBytes)
		case w.kind == string(gatewayv1.HeaderMatchExact):
			v.Type = model.ValueExact
			v.Value = w.value
		case w.kind == string(gatewayv1.HeaderMatchRegularExpression):
			v.Type = model.ValueRegex
			v.Value = w.value
		default:
			m.refuse(field+".type", "%s is not a type of match; write Exact or RegularExpression", problem.Quote(w.kind))
		}
		all = append(all, v)
	}
	return all
}
