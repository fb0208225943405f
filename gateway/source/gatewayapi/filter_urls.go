package gatewayapi

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/model"
)

const (
	maxNewPathBytes = 1024
	defaultRedirect = 302
)

// notPlainInPath finds escapes, and the characters that need one.
var notPlainInPath = regexp.MustCompile(`%[0-9a-fA-F]{2}|[^-A-Za-z0-9/._~!$&'()*+,;=:@]`)

func (f *filterParser) redirect(r *gatewayv1.HTTPRequestRedirectFilter) {
	to := &model.URLChange{Scheme: model.Scheme(value(r.Scheme, "")), Host: f.hostName(r.Hostname), Path: f.pathChange(r.Path)}
	if to.Scheme != "" && to.Scheme != model.HTTP && to.Scheme != model.HTTPS {
		f.refuse(".scheme", "%.20q is not supported; write http or https", to.Scheme)
	}
	if r.Port != nil {
		if *r.Port < 1 || *r.Port > math.MaxUint16 {
			f.refuse(".port", "%d is not a port; write 1 to 65535", *r.Port)
		}
		to.Port = uint16(*r.Port)
	}
	status := value(r.StatusCode, defaultRedirect)
	if !slices.Contains([]int{301, 302, 303, 307, 308}, status) {
		f.refuse(".statusCode", "%d is not supported; write 301, 302, 303, 307 or 308", status)
	}
	f.out.Add(model.Redirect{Status: status, URL: to}, stepBytes+len(to.Host))
}

func (f *filterParser) rewrite(r *gatewayv1.HTTPURLRewriteFilter) {
	if host := f.hostName(r.Hostname); host != "" {
		f.out.Add(model.RequestHeaders{Edits: []model.HeaderEdit{{Action: model.SetHeader, Name: "Host", Value: string(host)}}}, stepBytes+len(host))
	}
	if path := f.pathChange(r.Path); path != nil {
		f.out.Add(model.Rewrite{Path: *path}, stepBytes)
	}
}

func (f *filterParser) hostName(written *gatewayv1.PreciseHostname) model.HostName {
	text := string(value(written, ""))
	if _, err := model.ParsePeerHost(text); text != "" && (err != nil || strings.ContainsAny(text, ":*$")) {
		f.refuse(".hostname", "%.80q is not a host name; write one like shop.example, without wildcard or port", text)
	}
	return model.HostName(strings.ToLower(text))
}

func (f *filterParser) pathChange(p *gatewayv1.HTTPPathModifier) *model.PathChange {
	switch {
	case p == nil:
	case p.Type == gatewayv1.FullPathHTTPPathModifier && p.ReplaceFullPath != nil && p.ReplacePrefixMatch == nil:
		return &model.PathChange{To: f.path(".path.replaceFullPath", *p.ReplaceFullPath)}
	case p.Type != gatewayv1.PrefixMatchHTTPPathModifier || p.ReplacePrefixMatch == nil || p.ReplaceFullPath != nil:
		f.refuse(".path", "write type ReplaceFullPath with replaceFullPath, or type ReplacePrefixMatch with replacePrefixMatch")
	case f.match.Exact || f.match.Regex:
		f.refuse(".path.type", "ReplacePrefixMatch needs a match of type PathPrefix; change the match, or write ReplaceFullPath")
	default:
		f.out.Bytes += len(f.match.Value)
		to := f.path(".path.replacePrefixMatch", *p.ReplacePrefixMatch)
		return &model.PathChange{To: strings.TrimRight(to, "/"), KeepRest: true, Prefix: strings.TrimRight(f.match.Value, "/")}
	}
	return nil
}

// path gives a path that begins with a slash. It keeps escapes, and encodes whatever else may not stand in a path.
func (f *filterParser) path(field, text string) string {
	f.atMost(field, len(text), maxNewPathBytes)
	if strings.ContainsAny(text, "?#") {
		f.ctx.warn(f.field+field, `"?" and "#" are sent percent-encoded, because a filter changes only the path; remove the query or fragment`)
	}
	path := notPlainInPath.ReplaceAllStringFunc("/"+strings.TrimPrefix(text, "/"), func(found string) string {
		if len(found) > 1 && found[0] == '%' {
			return found
		}
		return "%" + strings.ReplaceAll(fmt.Sprintf("% X", found), " ", "%")
	})
	f.out.Bytes += len(path)
	return path
}
