package gatewayapi

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/model"
)

// The limits and defaults of the CRDs.
const (
	maxHeaderEdits    = 16
	maxEditBytes      = 4096
	maxFilterList     = 64
	defaultCORSMaxAge = 5
)

var (
	filterToken = regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}$")
	corsOrigin  = regexp.MustCompile(`^(\*|https?://(\*|(\*\.)?[a-z0-9.-]{1,253})(:[0-9]{1,5})?)$`)
)

func (f *filterParser) requestHeaders(h *gatewayv1.HTTPHeaderFilter) {
	edits := f.headerEdits(h, "cdn-loop", "expect", "proxy")
	for _, e := range edits {
		if !strings.EqualFold(e.Name, "host") {
			continue
		}
		if _, err := model.ParsePeerHost(e.Value); err != nil || e.Action != model.SetHeader {
			f.refuse("."+string(e.Action), "a request needs exactly one valid Host; set it to a host name")
		}
	}
	if len(edits) > 0 {
		f.out.Add(model.RequestHeaders{Edits: edits}, stepBytes)
	}
}

func (f *filterParser) responseHeaders(h *gatewayv1.HTTPHeaderFilter) {
	if edits := f.headerEdits(h); len(edits) > 0 {
		f.out.Add(model.ResponseHeaders{Edits: edits}, stepBytes)
	}
}

// headerEdits leaves out the headers that describe a connection or the end of a message, and those that are reserved.
func (f *filterParser) headerEdits(h *gatewayv1.HTTPHeaderFilter, reserved ...string) []model.HeaderEdit {
	reserved = append(reserved, "connection", "content-length", "keep-alive", "te", "transfer-encoding", "upgrade")
	removed := make([]gatewayv1.HTTPHeader, len(h.Remove))
	for i, name := range h.Remove {
		removed[i].Name = gatewayv1.HTTPHeaderName(name)
	}
	var edits []model.HeaderEdit
	read := func(action model.HeaderAction, headers []gatewayv1.HTTPHeader) {
		f.atMost("."+string(action), len(headers), maxHeaderEdits)
		seen := map[string]bool{}
		for i, header := range headers {
			field, key := fmt.Sprintf(".%s[%d]", action, i), strings.ToLower(string(header.Name))
			edit := f.headerEdit(field, action, header)
			if slices.Contains(reserved, key) {
				f.ctx.warn(f.field+field, fmt.Sprintf("only the gateway sets header %s, so the entry has no effect; remove it", edit.Name))
			} else if !seen[key] { // the first entry of a name counts
				edits, seen[key] = append(edits, edit), true
			}
		}
	}
	read(model.RemoveHeader, removed)
	read(model.SetHeader, h.Set)
	read(model.AddHeader, h.Add)
	return edits
}

// headerEdit never quotes the value, which may be a token.
func (f *filterParser) headerEdit(field string, action model.HeaderAction, h gatewayv1.HTTPHeader) model.HeaderEdit {
	f.token(field, string(h.Name))
	f.atMost(field+".value", len(h.Value), maxEditBytes)
	parsed, err := model.ParseHeader("Any", h.Value)
	if err != nil || parsed.Value == "" && action != model.RemoveHeader {
		f.refuse(field+".value", "the value is empty or contains a control character; write plain text on one line")
	}
	f.out.Bytes += len(`["remove","",""],"remove ",`) + len(h.Name) + 2*len(h.Value) + 4*strings.Count(h.Value, "\t")
	return model.HeaderEdit{Action: action, Name: string(h.Name), Value: parsed.Value}
}

func (f *filterParser) token(field, text string) {
	if !filterToken.MatchString(text) {
		f.refuse(field, `%s is not a valid name; write letters, digits and "-"`, model.QuoteWord(text))
	}
	f.out.Bytes += len(text) + len(`"",`)
}

// filterTokens reads a list of names of headers or methods.
func filterTokens[T ~string](f *filterParser, field string, list []T) []string {
	f.atMost(field, len(list), maxFilterList)
	var names []string
	for i, name := range list {
		f.token(fmt.Sprintf("%s[%d]", field, i), string(name))
		names = append(names, string(name))
	}
	return names
}

func (f *filterParser) cors(c *gatewayv1.HTTPCORSFilter) {
	join := func(names []string) string {
		if slices.Contains(names, "*") {
			return "*"
		}
		return strings.Join(names, ", ")
	}
	step := model.CORS{
		Strict: true, Credentials: value(c.AllowCredentials, false), MaxAge: int(cmp.Or(c.MaxAge, defaultCORSMaxAge)),
		Methods: join(filterTokens(f, ".allowMethods", c.AllowMethods)),
		Headers: join(filterTokens(f, ".allowHeaders", c.AllowHeaders)),
		Expose:  join(filterTokens(f, ".exposeHeaders", c.ExposeHeaders)),
	}
	if c.MaxAge < 0 {
		f.refuse(".maxAge", "%d is negative; write a number of seconds", c.MaxAge)
	}
	f.atMost(".allowOrigins", len(c.AllowOrigins), maxFilterList)
	for i, written := range c.AllowOrigins {
		origin, usualPort := strings.ToLower(string(written)), ":80"
		if !corsOrigin.MatchString(origin) {
			f.refuse(fmt.Sprintf(".allowOrigins[%d]", i), `%.80q is not an origin; write "*", or one like https://*.example.com:8443`, written)
		}
		if strings.HasPrefix(origin, "https:") {
			usualPort = ":443"
		}
		step.Origins = append(step.Origins, strings.TrimSuffix(origin, usualPort))
		f.out.Bytes += len(origin) + len(`"",`)
	}
	f.out.Add(step, stepBytes)
}
