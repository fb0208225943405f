package annotations

import (
	"errors"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/snippet"
)

func authSnippet() Annotation {
	return ofAuthURL(Annotation{
		Name: "auth-snippet",
		Doc: "Sets headers of the request to auth-url. The text is translated and never reaches nginx.conf. Any other directive closes the paths (503), " +
			"because the server might admit more clients without it.",
		Values: "proxy_set_header and auth_request_set directives", Default: "none",
		Example: "proxy_set_header X-Forwarded-Method $request_method;", Risk: Critical,
		parse: parsedBy(snippet.AuthHeaders, func(v *Values, headers []model.TemplateHeader) { v.externalAuth().Headers = headers }),
	})
}

// snippetFamily only makes the names known. These snippets depend on one another and on all other annotations, so gateway/source/ingress
// has them translated afterwards.
func snippetFamily() []Annotation {
	const translated = " It is [translated](../howto/snippets.md) and never reaches nginx.conf. A restriction that cannot be translated closes the paths (503)."
	of := func(name, values, example, doc string) Annotation {
		return Annotation{
			Name: name, Doc: doc, Values: values, Default: "none", Example: example, Risk: Critical, Scope: Paths,
			parse: func(value string, _ *Values) error {
				if value == "" {
					return errors.New("the value is empty; write directives, or remove the annotation")
				}
				return nil
			},
		}
	}
	stream := of("stream-snippet", "nginx directives", "server { listen 9000; }", "Has no effect: "+snippet.StreamAdvice+".")
	stream.idle = func(*Values) string { return snippet.StreamAdvice }
	return []Annotation{
		of(snippet.Configuration, "nginx directives", "add_header X-Team core;", "What nginx would do in the location of each path."+translated),
		of(snippet.Server, "nginx directives", "location /metrics { deny all; }", "What nginx would do in the server, but only for the paths of this Ingress."+translated),
		of(snippet.ModSecurity, "SecRuleEngine, SecRuleRemoveById", "SecRuleEngine On", "Tunes enable-modsecurity."+translated),
		stream,
	}
}

// Set reads a value as if it were that of an annotation, which must exist and is named without its prefix.
func (r *Reader) Set(name, value string, into *Values) error { return r.known[name].Parse(value, into) }

// isTyped reports whether gateway/snippet reads the annotation.
func (r *Reader) isTyped(full string) bool {
	name, ours := strings.CutPrefix(full, snippet.TypedPrefix)
	return ours && r.typed != nil && r.typed.known[name].Name != ""
}

func newTypedReader(without string) *Reader {
	r := newReader(ServicePrefix, nil)
	r.without = without
	for _, a := range snippet.Typed() {
		r.known[a.Name] = Annotation{Name: a.Name, guards: a.Guards}
	}
	return r
}
