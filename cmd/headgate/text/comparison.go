package text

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
const shownObjects = 10

// Comparison prints the report of `headgate compare`, which sends the same requests to an old gateway and to its replacement. The
// differences between the responses come first, and the totals last.
func Comparison(w io.Writer, r compare.Report) error {
	p := &page{labelWidth: 9, control: ' '}
	for _, d := range r.Differences {
		p.line("differs", "%s (requests: %d, objects: %d)", d.Title(), d.Requests, len(d.Objects))
		for _, o := range d.Objects[:min(len(d.Objects), shownObjects)] {
			p.line("", "%s: %s%s", o.Name, o.Examples[0].Request, choose(o.Requests > 1, fmt.Sprintf(", and %d more", o.Requests-1), ""))
			p.line("", "  old  %s", o.Examples[0].Old)
			p.line("", "  new  %s", o.Examples[0].New)
		}
		if rest := len(d.Objects) - shownObjects; rest > 0 {
			p.line("", "more objects: %d; -o json lists them", rest)
		}
		p.line("", "")
	}
	if len(r.Noise) > 0 {
		p.line("noise", "not compared where the old gateway's own answers vary: %s", tally(r.Noise))
	}
	if len(r.Ignored) > 0 {
		p.line("ignored", "%s", tally(r.Ignored))
	}
	for _, note := range r.Notes {
		p.line("note", "%s", note)
	}
	if r.Unselected > 0 {
		p.line("skipped", "responses that did not depend on the cluster, such as redirects, refusals and cached pages: %d", r.Unselected)
	}
	if len(r.Untested) > 0 {
		p.line("untested", "%s; for a Gateway or class with its own address, repeat with --new ADDRESS", strings.Join(r.Untested, ", "))
	}
	if r.Alike > 0 {
		p.line("alike", "with status %s", tally(r.Statuses))
	}
	p.line("requests", "%d: %d alike, %d different%s", r.Requests, r.Alike, r.Different,
		choose(r.Unanswered > 0, fmt.Sprintf(", %d answered by neither gateway", r.Unanswered), ""))
	return p.write(w)
}

// formatCounts lists each key with its count, sorted by key, for example "200 (12), 404 (3)".
func tally[K int | string](counts map[K]int) string {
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

	tenths int // the progress, in tenths, at which the next line is printed
}

// Show draws the bar, and estimates the time that is left.
func (b *Bar) Show(done, total int, elapsed time.Duration) {
	const width = 30
	begin := eraseLine
	end := ""
	if !b.Overwrite {
		if done*10/total < b.tenths {
			return
		}
		begin = ""
		end = "\n"
		b.tenths = done*10/total + 1
	}
	left := ""
	if done > 0 && done < total {
		left = fmt.Sprintf(", %s left", (elapsed / time.Duration(done) * time.Duration(total-done)).Round(time.Second))
	}
	// A failure to draw the bar must not stop the work.
	_, _ = fmt.Fprintf(b.W, "%s[%-*s] %d of %d%s%s", begin, width, strings.Repeat("=", done*width/total), done, total, left, end)
}

// End removes the bar from a terminal.
func (b *Bar) End() {
	if b.Overwrite {
		_, _ = io.WriteString(b.W, eraseLine) // a leftover bar is harmless
	}
}
