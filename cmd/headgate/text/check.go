package text

import (
	"fmt"
	"io"
	"strings"

	"headgate/ops/doctor"
)

// Checks prints the report of `headgate check` or `headgate doctor`: one line for each check, any suggested fix below it, and the
// totals. Failures are marked in capitals so that they stand out.
func Checks(w io.Writer, r doctor.Report) error {
	var b strings.Builder
	for _, l := range r.Lines {
		word := string(l.Verdict)
		if l.Verdict == doctor.Fail {
			word = "FAIL"
		}
		fmt.Fprintf(&b, "%-4s  %-10s  %s\n", word, l.Area, l.Message)
		if l.Fix != "" {
			fmt.Fprintf(&b, "%-4s  %-10s  -> %s\n", "", "", l.Fix)
		}
	}
	fmt.Fprintf(&b, "\nok: %d, warnings: %d, failed: %d\n", r.Count(doctor.OK), r.Count(doctor.Warn), r.Count(doctor.Fail))
	if _, err := io.WriteString(w, b.String()); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}
