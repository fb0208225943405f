package reference

import (
	"fmt"
	"strings"

	"headgate/internal/health"
)

const conditionsIntroduction = `# Conditions

A condition is something that needs attention on a running host.
[The health of a host](../operations/failover.md#check-the-health-of-a-host) explains where
conditions are shown. Use the codes in scripts and alerts, because the messages may change.
`

func renderConditionsPage() string {
	const header = "\n| code | severity | meaning | remedy |\n|---|---|---|---|\n"
	var degrading, others strings.Builder
	for _, kind := range health.Catalog() {
		table := &others
		if kind.Degrades {
			table = &degrading
		}
		meaning := kind.Meaning
		if kind.GradeFact != "" {
			meaning += " It can lower the host's health grade, where it appears as `" + kind.GradeFact + "`."
		}
		fmt.Fprintf(table, "| `%s` | %s | %s | `%s` |\n", kind.Code, kind.Severity.Label(), meaning, strings.ReplaceAll(kind.Remedy, "|", `\|`))
	}
	return conditionsIntroduction +
		"\n## Conditions that degrade the host\n\n`headgate status` exits with 1. `headgate doctor` fails for the errors, " +
		"whose severity is `critical` in JSON.\n" +
		header + degrading.String() +
		"\n## Conditions that only need attention\n\n`headgate status` lists them and exits with 0. `headgate doctor` warns.\n" +
		header + others.String()
}
