package config

import (
	"strings"

	"headgate/gateway/snippet"
)

// SnippetMode says what happens to the snippet annotations of Ingresses.
type SnippetMode string

// The modes. With IgnoreSnippets, a snippet that restricts access closes its paths.
const (
	TranslateSnippets SnippetMode = "translate"
	IgnoreSnippets    SnippetMode = "ignore"
)

// GlobalSnippets are the administrator's snippets. They are translated whatever the SnippetMode.
type GlobalSnippets struct {
	// The map, geo, limit_req_zone and limit_conn_zone directives that snippets refer to, as in http-snippet of ingress-nginx.
	HTTP string `mapstructure:"http" values:"nginx directives"`

	// Translated as part of the server-snippet of every Ingress.
	Server string `mapstructure:"server" values:"nginx directives"`

	// Translated as part of the configuration-snippet of every Ingress.
	Location string `mapstructure:"location" values:"nginx directives"`
}

// snippetErrors refuses what would be lost, or would close every Ingress. It is not part of validate: a ConfigMap's snippets are
// served as far as they can be.
func (c Config) snippetErrors() []*FieldError {
	v := &checker{}
	s := c.GlobalSnippets
	for _, f := range (snippet.Global{HTTP: s.HTTP, Server: s.Server, Location: s.Location}).Check() {
		if !f.Remark {
			v.fail("globalSnippets."+strings.TrimSuffix(f.Source, "-snippet"), "%s", f.Cause)
		}
	}
	return v.errs
}
