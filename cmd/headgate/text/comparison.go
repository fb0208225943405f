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

// shownObjects is how many objects of one difference get an example.
const shownObjects = 10

// Comparison prints the report of compare, with the summary last.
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

func tally[K int | string](counts map[K]int) string {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%v (%d)", key, counts[key]))
	}
	return strings.Join(parts, ", ")
}

// Bar is a progress bar. Only W must be set.
type Bar struct {
	W io.Writer
	// Overwrite reuses one line, for a terminal. Otherwise each tenth is a new line.
	Overwrite bool

	tenths int // how many have been printed, the start included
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
	_, _ = fmt.Fprintf(b.W, "%s[%-*s] %d of %d%s%s", begin, width, strings.Repeat("=", done*width/total), done, total, left, end) // the work goes on without it
}

// End removes the bar from a terminal.
func (b *Bar) End() {
	if b.Overwrite {
		_, _ = io.WriteString(b.W, eraseLine) // as in Show
	}
}
