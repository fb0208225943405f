// Package terminal has the building blocks of text output: a page with two columns, and a progress bar.
package terminal

import (
	"fmt"
	"io"
	"strings"

	"headgate/internal/textfile"
)

// Page builds terminal output in two columns: a label, padded to LabelWidth, and a text.
type Page struct {
	Text       strings.Builder
	LabelWidth int
	// ControlReplacement is printed in place of each control character. This keeps text from a client or another host from forging lines
	// or sending escape sequences to the terminal.
	ControlReplacement rune
}

// AddLine appends one line.
func (p *Page) AddLine(label, format string, args ...any) {
	label = textfile.Printable(label, p.ControlReplacement)
	text := textfile.Printable(fmt.Sprintf(format, args...), p.ControlReplacement)
	p.Text.WriteString(strings.TrimRight(fmt.Sprintf("%-*s %s", p.LabelWidth, label, text), " ") + "\n")
}

// ContinueEntry appends a line without a label.
func (p *Page) ContinueEntry(format string, args ...any) { p.AddLine("", format, args...) }

// AddBlankLine separates two entries.
func (p *Page) AddBlankLine() { p.Text.WriteString("\n") }

func (p *Page) Print(w io.Writer) error {
	return Print(w, p.Text.String(), p.LabelWidth+1)
}
