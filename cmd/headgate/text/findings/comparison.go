package findings

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"headgate/cmd/headgate/text/terminal"
	"headgate/ops/compare"
)

const maxPrintedObjects = 10

// Comparison prints the report of `headgate compare`.
func Comparison(w io.Writer, report compare.Report) error {
	p := &terminal.Page{LabelWidth: 9, ControlReplacement: ' '}
	for _, difference := range report.Differences {
		p.AddLine("differs", "%s (requests: %d, objects: %d)", difference.Title(), difference.Requests, len(difference.Objects))
		for _, object := range difference.Objects[:min(len(difference.Objects), maxPrintedObjects)] {
			more := ""
			if object.Requests > 1 {
				more = fmt.Sprintf(", and %d more", object.Requests-1)
			}
			p.ContinueEntry("%s: %s%s", object.Name, object.Examples[0].Request, more)
			p.ContinueEntry("  old  %s", object.Examples[0].Old)
			p.ContinueEntry("  new  %s", object.Examples[0].New)
		}
		if omitted := len(difference.Objects) - maxPrintedObjects; omitted > 0 {
			p.ContinueEntry("more objects: %d; -o json lists them", omitted)
		}
		p.AddBlankLine()
	}
	if len(report.Noise) > 0 {
		p.AddLine("noise",
			"these parts were not compared, because they vary between the old gateway's own responses: %s", formatCounts(report.Noise))
	}
	if len(report.Ignored) > 0 {
		p.AddLine("ignored", "%s", formatCounts(report.Ignored))
	}
	for _, note := range report.Notes {
		p.AddLine("note", "%s", note)
	}
	if report.Unselected > 0 {
		p.AddLine("skipped", "responses that did not depend on the cluster, such as redirects, refusals and cached pages: %d", report.Unselected)
	}
	if len(report.Untested) > 0 {
		p.AddLine("untested", "%s; for a Gateway or class with its own address, repeat with --new ADDRESS", strings.Join(report.Untested, ", "))
	}
	if report.Alike > 0 {
		p.AddLine("alike", "with status %s", formatCounts(report.Statuses))
	}
	unanswered := ""
	if report.Unanswered > 0 {
		unanswered = fmt.Sprintf(", %d answered by neither gateway", report.Unanswered)
	}
	p.AddLine("requests", "%d: %d alike, %d different%s", report.Requests, report.Alike, report.Different, unanswered)
	return p.Print(w)
}

func formatCounts[K int | string](counts map[K]int) string {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%v (%d)", key, counts[key]))
	}
	return strings.Join(parts, ", ")
}
