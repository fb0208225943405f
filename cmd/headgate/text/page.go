package text

import (
	"fmt"
	"io"
	"strings"

	"headgate/internal/textfile"
)

// page collects lines that begin with a label.
type page struct {
	text       strings.Builder
	labelWidth int
	// control replaces control characters: text from a client or another host must not begin a line or reach the terminal.
	control rune
}

func (p *page) line(label, format string, args ...any) {
	text := textfile.Printable(fmt.Sprintf(format, args...), p.control)
	p.text.WriteString(strings.TrimRight(fmt.Sprintf("%-*s %s", p.labelWidth, label, text), " ") + "\n")
}

func (p *page) write(w io.Writer) error {
	_, err := io.WriteString(w, p.text.String())
	return err
}
