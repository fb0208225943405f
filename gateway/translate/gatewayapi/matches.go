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
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/lazyregexp"
)

// These are the limits of the CRDs. They are checked here too, because manifest files do not pass through an API server.
const (
	maxMatchPathBytes  = 1024
	maxMatchValues     = 16
	maxMatchValueBytes = 4096
)

var (
	validHTTPMethod = lazyregexp.New(`^(GET|HEAD|POST|PUT|DELETE|CONNECT|OPTIONS|TRACE|PATCH)$`)
)

// matchReader translates one entry of a route rule's matches.
//
// An invalid match fails closed. For example, take a match for the path /admin and the invalid method "post". The reader drops the method,
// so that the match covers every request that the author may have meant. It also marks the match as invalid. All requests for /admin then
// get an error, instead of falling through to a less protected rule.
type matchReader struct {
	claim.Match
	conditions model.Conditions
	ctx        *routeContext
	field      string
}

type rawValueMatch struct{ name, kind, value string }

func httpMatch(ctx *routeContext, field string, spec gatewayv1.HTTPRouteMatch) claim.Match {
	m := matchReader{ctx: ctx, field: field, Match: claim.Match{Value: "/"}}
	if spec.Path != nil {
		m.readPath(valueOr(spec.Path.Type, gatewayv1.PathMatchPathPrefix), valueOr(spec.Path.Value, "/"))
	}
	method := string(valueOr(spec.Method, ""))
	if spec.Method == nil || validHTTPMethod.MatchString(method) {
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
	if conditions := m.conditions; !conditions.Equal(&model.Conditions{}) {
		m.When = &conditions
	}
	return m.Match
}

func (m *matchReader) reportInvalid(field, format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	m.ctx.reportUnsupported(m.field+"."+field, message)
	m.InvalidReason = cmp.Or(m.InvalidReason, message)
}

func (m *matchReader) readPath(kind gatewayv1.PathMatchType, text string) {
	switch {
	case len(text) > maxMatchPathBytes:
		m.reportInvalid("path.value", "the path has %d bytes; write at most %d", len(text), maxMatchPathBytes)
		m.setUnparsedPath(text[:maxMatchPathBytes])
	case kind == gatewayv1.PathMatchRegularExpression:
		m.Value = text
		m.Regex = true
	case kind == gatewayv1.PathMatchExact, kind == gatewayv1.PathMatchPathPrefix:
		m.Exact = kind == gatewayv1.PathMatchExact
		m.readPlainPath(text)
		if why := m.WhyLiteral("the type RegularExpression"); why != "" && !strings.Contains(text, "%") { // An escaped "*" is meant literally.
			m.ctx.claim.Problems = append(m.ctx.claim.Problems, m.ctx.claim.Warning(m.field+".path.value", problem.LiteralPath, why))
		}
	default:
		m.reportInvalid("path.type", "%s is not a type of path; write Exact, PathPrefix or RegularExpression", problem.Quote(string(kind)))
		m.setUnparsedPath(text)
	}
}

// setUnparsedPath stores the text of an invalid path, which may be meant as a plain path or as a regex. Treating it as a regex covers
// both cases: a later stage makes an invalid regex match every request that starts with the text before its first special character.
func (m *matchReader) setUnparsedPath(text string) {
	m.Value = text
	m.Regex = true
}

// readPlainPath decodes and normalizes an Exact or PathPrefix path in the way that nginx treats request paths.
// A path that is not in normal form, such as "/a//b", is invalid because no request could match it.
func (m *matchReader) readPlainPath(text string) {
	decoded, err := url.PathUnescape(text)
	if err != nil {
		m.reportInvalid("path.value", "%s has a %% that begins no escape; write %%25 for it", problem.Quote(text))
		decoded = text
	}
	withoutTrailingSlash := path.Clean("/" + decoded)
	normalized := withoutTrailingSlash
	if strings.HasSuffix(decoded, "/") && normalized != "/" {
		normalized += "/"
	}
	// A trailing slash is significant only in an exact match.
	if m.Exact {
		m.Value = normalized
	} else {
		m.Value = withoutTrailingSlash
	}
	if decoded != normalized {
		m.reportInvalid("path.value", "no request has the path %s; write %s", problem.Quote(text), problem.Quote(normalized))
	}
}

func (m *matchReader) readGRPCMethod(kind gatewayv1.GRPCMethodMatchType, service, method string) {
	switch {
	case service == "" && method == "":
		m.reportInvalid("method", "neither service nor method is set; write one, or leave the field out to match every call")
	case max(len(service), len(method)) > maxMatchPathBytes:
		m.reportInvalid("method", "service or method is too long; write at most %d bytes", maxMatchPathBytes)
	case kind == gatewayv1.GRPCMethodMatchRegularExpression:
		m.Value = segmentPattern(service) + segmentPattern(method)
		m.Regex = true
	case kind == gatewayv1.GRPCMethodMatchExact:
		m.readExactGRPCMethod(service, method)
	default:
		m.reportInvalid("method.type", "%s is not a type of match; write Exact or RegularExpression", problem.Quote(string(kind)))
	}
}

// An empty service or method stands for any.
func (m *matchReader) readExactGRPCMethod(service, method string) {
	if strings.Contains(service+method, "/") {
		m.reportInvalid("method", "service or method holds a slash; write them apart, such as service: shop.Cart and method: Add")
		m.Value = path.Clean("/" + service + "/" + method) // The invalid match covers the calls that the author has probably meant.
		return
	}
	// A fully qualified service name may start with a dot, which is not part of the path.
	servicePath := "/" + strings.TrimPrefix(service, ".")
	switch {
	case service == "":
		m.Value = segmentPattern("") + "/" + regexp.QuoteMeta(method)
		m.Regex = true
	case method == "":
		m.Value = servicePath
	default:
		m.Value = servicePath + "/" + method
		m.Exact = true
	}
}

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
			inner.WriteString(pattern[i : i+2])
			i++
		case c == '^' && !inClass:
			inner.WriteString("(?<=/)")
		case c == '$' && !inClass:
			inner.WriteString("(?![^/])")
		case c == '[' || c == ']':
			inClass = c == '['
			inner.WriteByte(c)
		default:
			inner.WriteByte(c)
		}
	}
	return "/(?:" + inner.String() + ")"
}

// Only the first entry for each name counts.
func (m *matchReader) readValues(listField string, entries []rawValueMatch) []model.ValueMatch {
	if len(entries) > maxMatchValues {
		m.reportInvalid(listField, "there are %d entries; write at most %d", len(entries), maxMatchValues)
		entries = entries[:maxMatchValues]
	}
	var matches []model.ValueMatch
	for i, entry := range entries {
		field := fmt.Sprintf("%s[%d]", listField, i)
		if slices.ContainsFunc(matches, func(other model.ValueMatch) bool { return other.Name == entry.name }) {
			continue
		}
		if !filter.IsToken(entry.name) {
			m.reportInvalid(field+".name", "%s is not a name; write letters, digits and \"-\"", model.QuoteWord(entry.name))
			continue
		}
		matches = append(matches, m.readValue(field, entry))
	}
	return matches
}

// readValue translates one entry with a valid name. If its value or type is invalid, the result matches whenever the name is present.
func (m *matchReader) readValue(field string, entry rawValueMatch) model.ValueMatch {
	anyValue := model.ValueMatch{Name: entry.name, Type: model.ValuePresent}
	if entry.value == "" || len(entry.value) > maxMatchValueBytes {
		m.reportInvalid(field+".value", "the value has %d bytes; write 1 to %d", len(entry.value), maxMatchValueBytes)
		return anyValue
	}
	switch entry.kind { // The match types of query parameters have the same names as those of headers.
	case string(gatewayv1.HeaderMatchExact):
		return model.ValueMatch{Name: entry.name, Type: model.ValueExact, Value: entry.value}
	case string(gatewayv1.HeaderMatchRegularExpression):
		return model.ValueMatch{Name: entry.name, Type: model.ValueRegex, Value: entry.value}
	}
	m.reportInvalid(field+".type", "%s is not a type of match; write Exact or RegularExpression", problem.Quote(entry.kind))
	return anyValue
}
