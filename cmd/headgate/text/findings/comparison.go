package findings

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/ops/compare"
)

// maxPrintedObjects is the maximum number of Kubernetes objects that are listed, each with an example request, for one difference.
const maxPrintedObjects = 10

// Comparison prints the report of `headgate compare`, which sends the same requests to an old gateway and to its replacement. The
// differences between the responses come first, and the totals last.
func Comparison(w io.Writer, report compare.Report) error {
	// A page collects lines that consist of a label and a text. An empty label continues the previous entry.
	// Control characters in the texts are replaced by spaces.
	p := &page{labelWidth: 9, controlReplacement: ' '}
	for _, difference := range report.Differences {
		p.addLine("differs", "%s (requests: %d, objects: %d)", difference.Title(), difference.Requests, len(difference.Objects))
		for _, object := range difference.Objects[:min(len(difference.Objects), maxPrintedObjects)] {
			more := ""
			if object.Requests > 1 {
				more = fmt.Sprintf(", and %d more", object.Requests-1)
			}
			p.addLine("", "%s: %s%s", object.Name, object.Examples[0].Request, more)
			p.addLine("", "  old  %s", object.Examples[0].Old)
			p.addLine("", "  new  %s", object.Examples[0].New)
		}
		if rest := len(difference.Objects) - maxPrintedObjects; rest > 0 {
			p.addLine("", "more objects: %d; -o json lists them", rest)
		}
		p.addLine("", "")
	}
	if len(report.Noise) > 0 {
		p.addLine("noise", "not compared where the old gateway's own answers vary: %s", formatCounts(report.Noise))
	}
	if len(report.Ignored) > 0 {
		p.addLine("ignored", "%s", formatCounts(report.Ignored))
	}
	for _, note := range report.Notes {
		p.addLine("note", "%s", note)
	}
	if report.Unselected > 0 {
		p.addLine("skipped", "responses that did not depend on the cluster, such as redirects, refusals and cached pages: %d", report.Unselected)
	}
	if len(report.Untested) > 0 {
		p.addLine("untested", "%s; for a Gateway or class with its own address, repeat with --new ADDRESS", strings.Join(report.Untested, ", "))
	}
	if report.Alike > 0 {
		p.addLine("alike", "with status %s", formatCounts(report.Statuses))
	}
	unanswered := ""
	if report.Unanswered > 0 {
		unanswered = fmt.Sprintf(", %d answered by neither gateway", report.Unanswered)
	}
	p.addLine("requests", "%d: %d alike, %d different%s", report.Requests, report.Alike, report.Different, unanswered)
	return p.writeTo(w)
}

// formatCounts lists each key with its count, sorted by key, for example "200 (12), 404 (3)".
func formatCounts[K int | string](counts map[K]int) string {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%v (%d)", key, counts[key]))
	}
	return strings.Join(parts, ", ")
}

// Bar is a progress bar. W is the only required field.
type Bar struct {
	W io.Writer
	// Overwrite redraws a single line, which suits a terminal. Otherwise a new line is printed at every 10% of progress.
	Overwrite bool

	nextTenth int // the progress, in tenths, at which the next line is printed
}

// Show draws the bar, and estimates the time that is left.
func (b *Bar) Show(done, total int, elapsed time.Duration) {
	const width = 30
	prefix := eraseLine // a terminal escape sequence that removes the previous bar
	suffix := ""
	if !b.Overwrite {
		tenthsDone := done * 10 / total
		if tenthsDone < b.nextTenth {
			return
		}
		prefix = ""
		suffix = "\n"
		b.nextTenth = tenthsDone + 1
	}
	timeLeft := ""
	if done > 0 && done < total {
		timePerItem := elapsed / time.Duration(done)
		estimate := timePerItem * time.Duration(total-done)
		timeLeft = fmt.Sprintf(", %s left", estimate.Round(time.Second))
	}
	filled := strings.Repeat("=", done*width/total)
	// The line looks like "[=====     ] 50 of 100, 3s left". A failure to draw the bar must not stop the work.
	_, _ = fmt.Fprintf(b.W, "%s[%-*s] %d of %d%s%s", prefix, width, filled, done, total, timeLeft, suffix)
}

// End removes the bar from a terminal.
func (b *Bar) End() {
	if b.Overwrite {
		_, _ = io.WriteString(b.W, eraseLine) // a leftover bar is harmless
	}
}
