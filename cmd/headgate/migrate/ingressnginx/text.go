package ingressnginx

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
)

const wayBack = "The way back, from the step that you have reached"

// words returns a level as people read it.
func (l Level) words() string {
	if l == NotServed {
		return "not served"
	}
	return string(l)
}

// label returns the word for a finding.
func (f Finding) label() string {
	if f.Level == Alike {
		return "note"
	}
	return f.Level.words()
}

// String counts the verdicts in one line.
func (s Summary) String() string {
	total, noun := s.Alike+s.Different+s.NotServed, "Ingresses"
	if total == 1 {
		noun = "Ingress"
	}
	text := fmt.Sprintf("%d %s: %d alike, %d different, %d not served", total, noun, s.Alike, s.Different, s.NotServed)
	if s.Others > 0 {
		text += fmt.Sprintf("; %d more of other classes or namespaces", s.Others)
	}
	return text
}

// String describes the controller in one line.
func (c Controller) String() string {
	parts := []string{c.Kind + " " + c.Namespace + "/" + c.Name}
	for _, part := range [][2]string{{"version ", c.Version}, {"class ", c.Class}, {"at ", strings.Join(c.Addresses, " and ")}} {
		if part[1] != "" {
			parts = append(parts, part[0]+part[1])
		}
	}
	return strings.Join(parts, ", ")
}

// printable keeps text of the input from beginning a line or reaching the terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return '?'
		}
		return r
	}, text)
}

type text struct{ bytes.Buffer }

func (t *text) line(format string, args ...any) {
	t.WriteString(strings.TrimRight(printable(fmt.Sprintf(format, args...)), " ") + "\n")
}

func (t *text) heading(title string) {
	t.WriteString("\n" + title + "\n")
}

// findings prints a command once, after the last finding that has it.
func (t *text) findings(indent string, all []Finding) {
	for i, f := range all {
		subject := f.Subject
		if subject != "" {
			subject += ": "
		}
		t.line("%s%-11s %s%s", indent, f.label(), subject, f.Message)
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

// Text returns the report for a terminal.
func (r *Report) Text() []byte {
	var t text
	t.line("From ingress-nginx: %s", r.Controller)
	t.line("%s", r.Summary)
	if n := r.Decisions(); n > 0 {
		t.line("Settings that need a person: %d", n)
	}
	if len(r.Findings) > 0 {
		t.heading("The installation")
		t.findings("  ", r.Findings)
	}
	var last Level
	for _, ing := range r.Ingresses {
		if ing.Verdict != last {
			t.heading(map[Level]string{NotServed: "Not served, in whole or in part", Different: "Served differently", Alike: "Served alike"}[ing.Verdict])
		}
		last = ing.Verdict
		t.line("  %s/%s  %s", ing.Namespace, ing.Name, ing.Origin)
		t.findings("    ", ing.Findings)
	}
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
