package report

import (
	"bytes"
	"fmt"
	"strings"

	"headgate/internal/textfile"
)

const wayBack = "The way back, from the step that you have reached"

// displayName returns the level as it is shown in a report.
func (l Level) words() string {
	if l == NotServed {
		return "not served"
	}
	return string(l)
}

// label returns the severity label that is shown in front of a finding.
func (f Finding) label() string {
	if f.Level == Alike {
		return "note"
	}
	return f.Level.words()
}

// Printable replaces control characters with "?", so that text from the input cannot inject line breaks or terminal escape sequences.
func Printable(text string) string {
	return textfile.Printable(text, '?')
}

// textWriter builds the plain-text version of the migration report.
type text struct{ bytes.Buffer }

func (t *text) line(format string, args ...any) {
	t.WriteString(strings.TrimRight(Printable(fmt.Sprintf(format, args...)), " ") + "\n")
}

func (t *text) heading(title string) {
	t.WriteString("\n" + title + "\n")
}

// writeFindings writes a list of findings. If consecutive findings have the same commands, they are written once, after the last.
func (t *text) findings(indent string, all []Finding) {
	for i, f := range all {
		t.line("%s%-11s %s", indent, f.label(), f.sentence())
		if hint := f.acceptHint(); hint != "" {
			t.line("%s%-11s %s", indent, "", hint)
		}
		if i+1 == len(all) || fmt.Sprint(all[i+1].Lines) != fmt.Sprint(f.Lines) {
			t.commands(indent+strings.Repeat(" ", 14), f.Lines)
		}
	}
}

func (t *text) commands(indent string, lines []string) {
	for _, line := range lines {
		t.line("%s%s", indent, line)
	}
}

func (t *text) steps(title string, steps []Step) {
	t.heading(title)
	for i, s := range steps {
		t.line("  %d. %s", i+1, s.Text)
		t.commands("       ", s.Lines)
	}
}

// writeCauses writes the causes of one level, under a heading if there are any. A cause is a finding that routes have in common; it is
// followed by the commands that resolve it and by the affected routes.
func (t *text) causes(all []Cause, level Level) {
	heading := map[Level]string{
		Closed:    "Closed, in whole or in part, so that nothing opens",
		NotServed: "Not served, in whole or in part", Different: "Served differently", Alike: "Notes",
	}[level]
	for _, c := range all {
		if c.Level != level {
			continue
		}
		if heading != "" {
			t.heading(heading)
			heading = ""
		}
		t.line("  %s", c.sentence())
		t.commands("      ", c.Lines)
		t.line("    %s", c.extent())
		for _, r := range c.Routes {
			t.line("      %s  %s", r.name(), r.Origin)
		}
	}
}

// writeUnchangedRoutes lists the routes that will behave as before.
func (t *text) alike(all []Route) {
	heading := "Served alike"
	for _, r := range all {
		if r.Verdict != Alike {
			continue
		}
		if heading != "" {
			t.heading(heading)
			heading = ""
		}
		t.line("  %s  %s", r.name(), r.Origin)
	}
}

func (f Finding) sentence() string {
	if f.Subject == "" {
		return f.Message
	}
	return f.Subject + ": " + f.Message
}

func (r Route) name() string { return strings.TrimSpace(r.Kind + " " + r.Namespace + "/" + r.Name) }

// Text returns the report for a terminal.
func (r *Page) Text() []byte {
	var t text
	t.line("From %s: %s", r.From, r.Installation)
	t.line("%s", r.Counts)
	if n := Decisions(r.Findings); n > 0 {
		t.line("Settings that need a person: %d", n)
	}
	causes := Causes(r.Routes)
	t.causes(causes, Closed)
	if len(r.Findings) > 0 {
		t.heading("The installation")
		t.findings("  ", r.Findings)
	}
	for _, level := range []Level{NotServed, Different, Alike} {
		t.causes(causes, level)
	}
	t.alike(r.Routes)
	title := "Annotations in use that have limits"
	for _, a := range r.Annotations {
		if a.Difference == "" {
			continue
		}
		if title != "" {
			t.heading(title)
			title = ""
		}
		t.line("  %s (%d): %s", a.Name, a.Ingresses, a.Difference)
	}
	t.steps("The plan", r.Plan)
	t.steps(wayBack, r.WayBack)
	return t.Bytes()
}
