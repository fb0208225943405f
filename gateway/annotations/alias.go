package annotations

import (
	"fmt"

	"headgate/gateway/model"
)

// aliasFamily declares the Ingress annotations that serve or redirect additional hostnames.
func aliasFamily() []Annotation {
	parseHostName := func(word string) (string, error) {
		name, err := model.ParseHostName(word)
		return string(name), err
	}
	return []Annotation{{
		Name: "server-alias",
		Doc: "Further names for the host of the Ingress (the first in alphabetical order, if it has several). They serve all paths of " +
			"that host, with the certificate of spec.tls that fits them or else that of the host. A rule for the same name takes " +
			"precedence, then the oldest alias. Only the namespace of the host's oldest Ingress can give it aliases.",
		Values:  fmt.Sprintf("up to %d host names or one-label wildcards, separated by commas; no regular expressions", MaxEntries),
		Default: "no aliases", Example: "shop.example.org, *.shop.example.org", Risk: High, Scope: Host, DefaultIfInvalid: true,
		// Entries parses a list into v.Aliases, and leaves out invalid names. SkippedEntriesWarning reports those names.
		Parse:                 Entries(parseHostName, func(v *Values) *List { return &v.Aliases }),
		SkippedEntriesWarning: func(v *Values) string { return v.Aliases.Skipped },
	}, {
		Name: "from-to-www-redirect",
		Doc: "Redirects www.HOST to each host of the Ingress (308), or HOST to a host that begins with \"www.\", unless the other name has a " +
			"rule of its own. For https, a certificate in spec.tls must cover the other name.",
		Values: BooleanValues, Default: "false", Example: "true", Risk: Low, Scope: Host, DefaultIfInvalid: true,
		Parse: Boolean(func(v *Values, on bool) { v.FromToWWW = on }),
	}}
}
