package reference

import (
	"fmt"
	"regexp"
	"strings"

	converted "headgate/migrate/products"
)

// howto finds the links of the tables that name a how-to without its folder.
var howto = regexp.MustCompile(`\]\(([\w-]+\.md)`)

// conversions has the table of each product that `headgate migrate` converts.
func conversions() string {
	text := "# What `headgate migrate` converts\n\nA field that is not listed here is reported, and closes its routes if it may restrict access. " +
		"[The how-to](../howto/from-other-gateways.md) has the steps.\n"
	cell := strings.NewReplacer(`\|`, `\|`, "|", `\|`).Replace
	for _, p := range converted.All() {
		text += fmt.Sprintf("\n## %s\n\n| from | to | note |\n|---|---|---|\n", p.Name)
		for _, row := range p.Table {
			text += fmt.Sprintf("| %s | %s | %s |\n", cell(row.From), cell(row.To), cell(row.Note))
		}
	}
	return howto.ReplaceAllString(text, "](../howto/$1")
}
