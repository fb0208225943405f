// Package findings formats the results of `headgate lint` and `headgate compare`. It is separate from its parent package, which imports
// Linux-only code, so that these two commands also build for macOS.
package findings

import (
	"fmt"
	"io"
	"strings"

	"headgate/cmd/headgate/text/terminal"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/textfile"
	"headgate/ops/lint"
)

// Lint prints the findings of `headgate lint` in the "file:line: message" format of compilers, so that editors can jump to them.
func Lint(w io.Writer, report lint.Report) error {
	// A page collects lines, and replaces their control characters.
	p := terminal.Page{ControlReplacement: ' '}
	for _, f := range report.Findings {
		template := ""
		if f.Template != "" {
			template = " (from " + f.Template + ")"
		}
		p.AddLine(fmt.Sprintf("%s:%d:", f.File, f.Line), "%s: %s [%s]%s", f.Severity, findingText(f), f.Reason, template)
	}
	for _, path := range report.Paths {
		p.AddLine("checks:", "%s %s: %s", path.Kind, path.Object, path)
	}
	for _, note := range report.Notes {
		p.AddLine("note:", "%s", note)
	}
	p.Text.WriteString(lintSummary(report))
	return p.Print(w)
}

// LintForGitHub prints the findings as workflow commands of GitHub Actions, such as "::error file=a.yaml,line=3::message". GitHub
// shows them as annotations in a pull request.
func LintForGitHub(w io.Writer, report lint.Report) error {
	// GitHub requires different escaping for the message of a command and for its properties.
	messageEscaper := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A")
	propertyEscaper := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A", ":", "%3A", ",", "%2C")
	var b strings.Builder
	for _, f := range report.Findings {
		location := fmt.Sprintf("file=%s,line=%d", propertyEscaper.Replace(f.File), f.Line)
		if f.File == lint.Stdin && f.Template != "" { // line numbers in Helm's output do not match those in the template
			location = "file=" + propertyEscaper.Replace(f.Template)
		}
		fmt.Fprintf(&b, "::%s %s,title=%s::%s\n", f.Severity, location, propertyEscaper.Replace(f.Reason), messageEscaper.Replace(findingText(f)))
	}
	for _, path := range report.Paths {
		fmt.Fprintf(&b, "::notice title=Checks::%s %s: %s\n",
			path.Kind, messageEscaper.Replace(path.Object), messageEscaper.Replace(path.String()))
	}
	for _, note := range report.Notes {
		fmt.Fprintf(&b, "::notice::%s\n", messageEscaper.Replace(note))
	}
	var printable strings.Builder
	for line := range strings.Lines(b.String()) {
		printable.WriteString(textfile.Printable(strings.TrimSuffix(line, "\n"), ' ') + "\n")
	}
	_, err := io.WriteString(w, printable.String()+lintSummary(report))
	return err
}

func findingText(f lint.Finding) string {
	text := problem.Text(f.Field, f.Message)
	if f.Name == "" {
		return text
	}
	return fmt.Sprintf("%s %s: %s", f.Kind, snapshot.Key{Namespace: f.Namespace, Name: f.Name}, text)
}

func lintSummary(report lint.Report) string {
	skipped := ""
	if s := report.Skipped; s != (lint.Skipped{}) {
		skipped = fmt.Sprintf("skipped templates: %d; encrypted files: %d; values and other files: %d\n", s.Templates, s.Encrypted, s.Others)
	}
	return skipped + fmt.Sprintf("objects judged: %d; errors: %d; warnings: %d\n", report.Objects, report.Errors, report.Warnings)
}
