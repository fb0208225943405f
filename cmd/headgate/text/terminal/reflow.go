package terminal

import (
	"strings"
	"unicode/utf8"

	"headgate/internal/lazyregexp"
)

// A quoted command counts as one word, because a pasted line break would run half of it.
const wordOrQuotedCommand = "\\(?'[^']*'\\S*|`[^`]*`\\S*|\\S+"

var (
	// itemLabel matches the start of an indented list item: a dash, or a term that at least two spaces set apart from its description.
	itemLabel = lazyregexp.New(`^ +(?:- |\S.*?  +)`)
	proseWord = lazyregexp.New(wordOrQuotedCommand)
	// shellWords matches a word of a command line. A flag includes its value, and a pipe or a redirection includes the word after it.
	shellWords   = lazyregexp.New(`(?:[|>] )?(?:--?[a-z][a-z-]* )?(?:'[^']*'|"[^"]*"|\S)+`)
	continuation = lazyregexp.New(` \\\n +`)
)

// Reflow breaks the paragraphs and lists of a help text anew, for width columns. Other indented lines, such as YAML, stay as they are.
func Reflow(text string, width int) string {
	var b strings.Builder
	var label, body string
	endBlock := func() {
		if body != "" {
			b.WriteString(fill(label, body, width))
		}
		label, body = "", ""
	}
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		content := strings.TrimLeft(line, " \t")
		indent := len(line) - len(content)
		if body != "" && content != "" && indent == utf8.RuneCountInString(label) {
			body += " " + content
			continue
		}
		endBlock()
		if label = itemLabel.FindString(line); label != "" || indent == 0 && content != "" {
			body = line[len(label):]
		} else {
			b.WriteString(line + "\n")
		}
	}
	endBlock()
	return b.String()
}

func fill(label, body string, width int) string {
	margin := utf8.RuneCountInString(label)
	if margin+minTextWidth > width {
		return label + body + "\n"
	}
	var words []string
	for _, word := range proseWord.FindAllString(body, -1) {
		if margin+utf8.RuneCountInString(word) > width {
			words = append(words, strings.Fields(word)...)
		} else {
			words = append(words, word)
		}
	}
	return label + strings.Join(packLines(words, width-margin), "\n"+strings.Repeat(" ", margin)) + "\n"
}

func packLines(words []string, width int) []string {
	spaced := make([]string, len(words))
	for i, word := range words {
		spaced[i] = " " + word
	}
	return packSpacedWords(spaced, width)
}

// packSpacedWords takes each word with the spaces before it, and drops those at the start of a line.
func packSpacedWords(words []string, width int) (lines []string) {
	for _, word := range words {
		if last := len(lines) - 1; last >= 0 && utf8.RuneCountInString(lines[last]+word) <= width {
			lines[last] += word
		} else {
			lines = append(lines, strings.TrimLeft(word, " "))
		}
	}
	return lines
}

// WrapCommands breaks shell commands with backslashes, so that they fit into width columns and can still be pasted. The comment of a long
// command moves above it.
func WrapCommands(text string, width int) string {
	const firstIndent, nextIndent, lineBreak = "  ", "    ", " \\"
	var b strings.Builder
	for line := range strings.Lines(continuation.ReplaceAllString(text, " ")) {
		line = strings.TrimSuffix(line, "\n")
		if utf8.RuneCountInString(line) <= width {
			b.WriteString(line + "\n")
			continue
		}
		command, comment, hasComment := strings.Cut(line, " # ")
		if hasComment {
			for _, part := range packLines(strings.Fields(comment), width-len(firstIndent+"# ")) {
				b.WriteString(firstIndent + "# " + part + "\n")
			}
		}
		if parts := packLines(shellWords.FindAllString(command, -1), width-len(nextIndent+lineBreak)); len(parts) > 0 {
			b.WriteString(firstIndent + strings.Join(parts, lineBreak+"\n"+nextIndent) + "\n")
		}
	}
	return b.String()
}
