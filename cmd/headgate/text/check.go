package text

import (
	"fmt"
	"io"
	"strings"

	"headgate/cmd/headgate/text/terminal"
	"headgate/ops/doctor"
)

// Checks prints the report of `headgate check` or `headgate doctor`: one line for each check, any suggested fix below it, and the
// totals. Failures are marked in capitals so that they stand out.
func Checks(w io.Writer, report doctor.Report) error {
	var b strings.Builder
	for _, check := range report.Lines {
		verdict := string(check.Verdict)
		if check.Verdict == doctor.Fail {
			verdict = "FAIL"
		}
		fmt.Fprintf(&b, "%-4s  %-10s  %s\n", verdict, check.Area, check.Message)
		if check.Fix != "" {
			fmt.Fprintf(&b, "%-4s  %-10s  -> %s\n", "", "", check.Fix)
		}
	}
	fmt.Fprintf(&b, "\nok: %d, warnings: %d, failed: %d\n", report.Count(doctor.OK), report.Count(doctor.Warn), report.Count(doctor.Fail))
	const messageColumn = 18
	if err := terminal.Print(w, b.String(), messageColumn); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}
