package report

import (
	"bytes"
	"fmt"
	"strings"

	"headgate/internal/textfile"
)

const unexaminedHeading = "Not examined, so this report may be incomplete"

const rollbackHeading = "How to roll back, from the step that you have reached"

func (l Level) displayName() string {
	if l == NotServed {
		return "not served"
	}
	return string(l)
}

func (f Finding) label() string {
	if f.Level == Alike {
		return "note"
	}
	return f.Level.displayName()
}

// Printable replaces control characters with "?", so that text from the input cannot inject line breaks or terminal escape sequences.
func Printable(text string) string {
	return textfile.Printable(text, '?')
}

type textWriter struct{ bytes.Buffer }

func (w *textWriter) writeLine(format string, args ...any) {
	w.WriteString(strings.TrimRight(Printable(fmt.Sprintf(format, args...)), " ") + "\n")
}

func (w *textWriter) writeHeading(title string) {
	w.WriteString("\n" + title + "\n")
}

// If consecutive findings have the same commands, the commands are written only once, after the last of these findings.
func (w *textWriter) writeFindings(indent string, all []Finding) {
	for i, f := range all {
		w.writeLine("%s%-11s %s", indent, f.label(), f.fullMessage())
		for _, item := range f.Items {
			w.writeLine("%s%-13s %s", indent, "", item)
		}
		if hint := f.acceptHint(); hint != "" {
			w.writeLine("%s%-11s %s", indent, "", hint)
		}
		nextHasSameCommands := i+1 < len(all) && fmt.Sprint(all[i+1].Lines) == fmt.Sprint(f.Lines)
		if !nextHasSameCommands {
			const commandColumn = 14 // 12 columns for the label and its space, and 2 to indent
			w.writeCommands(indent+strings.Repeat(" ", commandColumn), f.Lines)
		}
	}
}

func (w *textWriter) writeCommands(indent string, lines []string) {
	for _, line := range lines {
		w.writeLine("%s%s", indent, line)
	}
}

func (w *textWriter) writeSteps(title string, steps []Step) {
	w.writeHeading(title)
	for i, s := range steps {
		w.writeLine("  %d. %s", i+1, s.Text)
		w.writeCommands("       ", s.Lines)
	}
}

func (w *textWriter) writeCauses(all []Cause, level Level) {
	heading := map[Level]string{
		Closed:    "Failing closed, in whole or in part",
		NotServed: "Not served, in whole or in part", Different: "Served differently", Alike: "Notes",
	}[level]
	for _, c := range all {
		if c.Level != level {
			continue
		}
		if heading != "" {
			w.writeHeading(heading)
			heading = ""
		}
		w.writeLine("  %s", c.fullMessage())
		w.writeCommands("      ", c.Lines)
		w.writeLine("    %s", c.summaryLine())
		for _, r := range c.Routes {
			w.writeLine("      %s  %s", r.name(), r.Origin)
		}
	}
}

func (w *textWriter) writeUnchangedRoutes(all []Route) {
	heading := "Served alike"
	for _, r := range all {
		if r.Verdict != Alike {
			continue
		}
		if heading != "" {
			w.writeHeading(heading)
			heading = ""
		}
		w.writeLine("  %s  %s", r.name(), r.Origin)
	}
}

func (f Finding) fullMessage() string {
	if f.Subject == "" {
		return f.Message
	}
	return f.Subject + ": " + f.Message
}

func (r Route) name() string { return strings.TrimSpace(r.Kind + " " + r.Namespace + "/" + r.Name) }

func (p *Page) Text() []byte {
	var out textWriter
	out.writeLine("From %s: %s", p.From, p.Installation)
	out.writeLine("%s", p.Counts)
	if n := CountActionable(p.Findings); n > 0 {
		out.writeLine("Settings to review: %d", n)
	}
	unexamined, installation := p.splitFindings()
	if len(unexamined) > 0 {
		out.writeHeading(unexaminedHeading)
		out.writeFindings("  ", unexamined)
	}
	causes := Causes(p.Routes)
	out.writeCauses(causes, Closed)
	if len(installation) > 0 {
		out.writeHeading("The installation")
		out.writeFindings("  ", installation)
	}
	for _, level := range []Level{NotServed, Different, Alike} {
		out.writeCauses(causes, level)
	}
	out.writeUnchangedRoutes(p.Routes)
	title := "Annotations in use that work differently in headgate"
	for _, a := range p.Annotations {
		if a.Difference == "" {
			continue
		}
		if title != "" {
			out.writeHeading(title)
			title = ""
		}
		out.writeLine("  %s (%d): %s", a.Name, a.Ingresses, a.Difference)
	}
	out.writeSteps("The plan", p.Plan)
	out.writeSteps(rollbackHeading, p.Rollback)
	return out.Bytes()
}
