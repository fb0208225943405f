package terminal

import (
	"fmt"
	"io"
	"strings"

	"headgate/internal/textfile"
)

// page builds terminal output in two columns: a label, padded to labelWidth, and a text.
type page struct {
	text       strings.Builder
	labelWidth int
	// controlReplacement is printed in place of each control character. This keeps text from a client or another host from forging lines
	// or sending escape sequences to the terminal.
	controlReplacement rune
}

// addLine appends one line. Pass an empty label to continue the previous entry.
func (p *page) addLine(label, format string, args ...any) {
	text := textfile.Printable(fmt.Sprintf(format, args...), p.controlReplacement)
	p.text.WriteString(strings.TrimRight(fmt.Sprintf("%-*s %s", p.labelWidth, label, text), " ") + "\n")
}

func (p *page) writeTo(w io.Writer) error {
	_, err := io.WriteString(w, p.text.String())
	return err
}
