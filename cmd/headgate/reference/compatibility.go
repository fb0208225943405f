package reference

import (
	"fmt"
	"strings"

	"headgate/config/configmap"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/model"
	"headgate/gateway/snippet"
)

// renderCompatibilityPage returns the Markdown page that lists how headgate supports each annotation, snippet directive and ConfigMap
// key of ingress-nginx.
func compatibility() string {
	var b strings.Builder
	b.WriteString(`# Compatibility with ingress-nginx

What headgate does with each [annotation](#annotations), [snippet directive](#snippet-directives) and ` +
		`[ConfigMap key](#configmap-keys) of ingress-nginx v1.15.
The last column names the Go test that covers the row. ` +
		`See also [the different answers and flags](ingress-nginx-differences.md), ` +
		`and [the steps of a move](../howto/from-ingress-nginx.md).
`)
	compatibleAnnotations(&b)
	b.WriteString("\n## Snippet directives\n\nAny other directive is reported. A restriction that cannot be translated closes its paths.\n" + tableHead("directive"))
	for _, d := range snippet.Directives() {
		tableRow(&b, d.Name, d.Support, d.Difference, d.Test)
	}
	compatibleKeys(&b)
	fmt.Fprintf(&b, `
## Variables

The log format and the values of global headers may use %s, and:

%s.

A log format may not use %s. Headers may not use $ssl_client_…, and request headers neither $uri, $document_uri, $remote_user
nor $ssl_server_name. $proxy_upstream_name is namespace/service/port of the Service that got the request, `+
		`even of a canary, so $proxy_alternative_upstream_name is empty.
`,
		codes("$", strings.Fields("http_NAME cookie_NAME arg_NAME sent_http_NAME upstream_http_NAME")),
		codes("$", model.FormatVariables()),
		codes("$", model.CredentialVariables()))
	return b.String()
}

// writeAnnotationSupport writes the table of annotations. The "proof" of an annotation names the test that covers it and any
// difference from ingress-nginx. Annotations that only headgate has have no proof and are left out.
func compatibleAnnotations(b *strings.Builder) {
	b.WriteString("\n## Annotations\n\nValues and defaults are in [the reference of annotations](annotations.md).\n" + tableHead("annotation"))
	for _, a := range all.Annotations() {
		p, found := proofOf(a.Name)
		support := "yes"
		switch {
		case !found:
			continue
		case a.Name == "stream-snippet":
			support = "reported"
		case p.Difference == filter.NoEffect:
			support = "accepted"
		}
		tableRow(b, a.Name, support, p.Difference, p.Test)
	}
}

// writeConfigMapSupport writes the table of ConfigMap keys. A key is supported if it maps to at least one headgate setting.
func compatibleKeys(b *strings.Builder) {
	var rows strings.Builder
	served := 0
	for _, k := range configmap.Keys() {
		if len(k.Settings) == 0 {
			tableRow(&rows, k.Name, "reported", "Has no effect because "+k.Note+".", k.Test)
			continue
		}
		served++
		tableRow(&rows, k.Name, "as "+codes("", k.Settings), k.Note, k.Test)
	}
	fmt.Fprintf(b, `
## ConfigMap keys

%d of %d keys set a key of [headgate.yaml](configuration.md), which also gives their ranges. `+
		`See [how the ConfigMap is read](ingress-nginx-configmap.md).
TestKeysReachTheirSettings follows a value to its setting, and TestConfigMapDirectives into the nginx.conf of a running proxy; `+
		`the other tests of served keys send requests.
%s%s`, served, len(configmap.Keys()), tableHead("key"), &rows)
}

func tableHead(what string) string {
	return "\n| " + what + " | supported | difference | test |\n|---|---|---|---|\n"
}

func tableRow(b *strings.Builder, name, support, difference, test string) {
	fmt.Fprintf(b, "| %s | %s | %s | %s |\n", code(name), support, cell(difference), test)
}

// formatCodeList formats names as a list of inline code. With the prefix "$", the result looks like "`$host`, `$uri`".
func codes(prefix string, names []string) string {
	return "`" + prefix + strings.Join(names, "`, `"+prefix) + "`"
}
