package annotations

import (
	"fmt"
	"regexp"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

var (
	setHeaderDirective = regexp.MustCompile(`^proxy_set_header\s+["']?([\w-]+)["']?\s+(?:"([^"\\]*)"|'([^'\\]*)'|([^\s"';\\]+))\s*;`)
	// Comments, a header that is never passed on, and the variables of Vouch Proxy, which auth-signin always has.
	idleDirective = regexp.MustCompile(`^(#.*|proxy_set_header\s+Content-Length\s+""\s*;|auth_request_set\s+\$auth_resp_(err|failcount|jwt)\s+\$upstream_http_x_vouch_\w+\s*;)`)
)

func authSnippet() Annotation {
	return ofAuthURL(Annotation{
		Name: "auth-snippet",
		Doc: "Sets headers of the request to auth-url. The text is translated and never reaches nginx.conf. Any other directive closes the paths (503), " +
			"because the server might admit more clients without it.",
		Values: "proxy_set_header directives, and the auth_request_set directives that Vouch Proxy documents", Default: "none",
		Example: "proxy_set_header X-Forwarded-Method $request_method;", Risk: Critical,
		parse: parsedBy(parseAuthSnippet, func(v *Values, headers []model.TemplateHeader) { v.externalAuth().Headers = headers }),
	})
}

func parseAuthSnippet(text string) ([]model.TemplateHeader, error) {
	if len(text) > model.MaxTemplateBytes {
		return nil, fmt.Errorf("the snippet is %d bytes long; write at most %d", len(text), model.MaxTemplateBytes)
	}
	var headers []model.TemplateHeader
	for text != "" {
		read := idleDirective.FindString(text)
		if parts := setHeaderDirective.FindStringSubmatch(text); parts != nil && read == "" {
			header, err := model.ParseTemplateHeader(parts[1], parts[2]+parts[3]+parts[4])
			if err != nil {
				return nil, err
			}
			headers, read = append(headers, header), parts[0]
		}
		if read == "" {
			return nil, fmt.Errorf("directive %s cannot be translated; write only proxy_set_header with a name, a value and a semicolon", problem.Quote(strings.Fields(text)[0]))
		}
		text = strings.TrimSpace(text[len(read):])
	}
	return headers, nil
}
