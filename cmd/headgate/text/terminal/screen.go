package terminal

import (
	"io"
	"regexp"
	"strings"
	"unicode/utf8"
)

// Screen is a writer that a person reads. Print wraps and colours text only for such a writer.
type Screen struct {
	io.Writer
	Width int // in columns; 0 turns wrapping off
	Color bool
}

// minTextWidth is the number of columns below which an indent makes text harder to read than the terminal's own line breaks.
const minTextWidth = 20

// Print writes lines whose first indent columns hold labels. Wrapped text continues to the right of the labels.
func Print(w io.Writer, text string, indent int) error {
	if screen, is := w.(Screen); is && screen.Width >= indent+minTextWidth {
		text = wrap(text, indent, screen.Width)
	}
	return PrintUnwrapped(w, text)
}

// PrintUnwrapped is Print for tables, whose rows must stay whole.
func PrintUnwrapped(w io.Writer, text string) error {
	if screen, is := w.(Screen); is && screen.Color {
		text = colorStates(text)
	}
	_, err := io.WriteString(w, text)
	return err
}

// Fits reports whether w can show each line of text without breaking it.
func Fits(w io.Writer, text string) bool {
	screen, _ := w.(Screen)
	for line := range strings.SplitSeq(text, "\n") {
		if screen.Width > 0 && utf8.RuneCountInString(line) > screen.Width {
			return false
		}
	}
	return true
}

func wrap(text string, indent, width int) string {
	// A remedy follows an arrow, and the commands in the problems of objects have no quotes.
	word := regexp.MustCompile(` *(?:(?:→|->) .*|kubectl [^;]*|` + wordOrQuotedCommand + ")")
	var b strings.Builder
	for line := range strings.Lines(text) {
		runes := []rune(strings.TrimSuffix(line, "\n"))
		if len(runes) <= width {
			b.WriteString(line)
			continue
		}
		body := string(runes[indent:])
		margin := indent + len(body) - len(strings.TrimPrefix(strings.TrimLeft(body, " "), "- "))
		words := word.FindAllString(string(runes[margin:]), -1)
		b.WriteString(string(runes[:margin]) + strings.Join(packSpacedWords(words, width-margin), "\n"+strings.Repeat(" ", margin)) + "\n")
	}
	return b.String()
}

// colorStates colours a state word in lower case only where the layout sets it apart, since it may also occur in a name or a sentence.
func colorStates(text string) string {
	const red, green, yellow, reset = "\x1b[31m", "\x1b[32m", "\x1b[33m", "\x1b[0m"
	for _, states := range []struct{ color, lower, upper string }{
		{red, "error", `DEGRADED|FAIL(?:ED|ING)?|ERROR|DOWN|UNHEALTHY|NOT SYNCED|NOT READY|DOES NOT ANSWER|^error|^[45]\d\d`},
		{yellow, "warning|warn", "NEEDS ATTENTION|DRAINED|LOW"},
		{green, "ok", "^ROUTED"},
	} {
		text = regexp.MustCompile(`(?m)(^|  |\()(`+states.lower+`)($|[ )])`).ReplaceAllString(text, "${1}"+states.color+"${2}"+reset+"${3}")
		text = regexp.MustCompile(`(?m)\b(?:`+states.upper+`)\b`).ReplaceAllString(text, states.color+"${0}"+reset)
	}
	return text
}
