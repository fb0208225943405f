package keepalived

import (
	"errors"
	"strings"
)

var (
	errQuote     = errors.New("a quote is not closed")
	errEscape    = errors.New("the command ends with a backslash")
	errNoProgram = errors.New("the command names no program")
)

type command struct {
	argv         []string // never empty
	userAndGroup []string // the optional user and group to run it as
}

// readCommand parses a line such as: notify "/bin/x 'an argument'" user group. See "Quoted strings" in keepalived.conf(5).
func readCommand(raw string) (command, error) {
	words, err := shellWords(raw)
	if err != nil {
		return command{}, err
	}
	if len(words) < 2 { // words[0] is the keyword
		return command{}, errNoProgram
	}
	argv, err := splitArguments(words[1])
	if err != nil {
		return command{}, err
	}
	return command{argv, words[2:]}, nil
}

// splitArguments splits a command at white space outside single quotes, and drops the quotes. Unlike shellWords, it knows neither double
// quotes nor escapes.
func splitArguments(text string) ([]string, error) {
	var argv []string
	for {
		text = strings.TrimLeft(text, " \t")
		if text == "" {
			break
		}
		var word strings.Builder
		for text != "" && text[0] != ' ' && text[0] != '\t' {
			if text[0] != '\'' {
				word.WriteByte(text[0])
				text = text[1:]
				continue
			}
			inner, after, closed := strings.Cut(text[1:], "'")
			if !closed {
				return nil, errQuote
			}
			word.WriteString(inner)
			text = after
		}
		argv = append(argv, word.String())
	}
	if len(argv) == 0 || argv[0] == "" {
		return nil, errNoProgram
	}
	return argv, nil
}

func shellWords(text string) ([]string, error) {
	var words []string
	for {
		text = strings.TrimLeft(text, " \t\r")
		if text == "" {
			return words, nil
		}
		var word strings.Builder
		openQuote := byte(0)
		for text != "" {
			c := text[0]
			isSpace := c == ' ' || c == '\t' || c == '\r'
			if openQuote == 0 && isSpace {
				break
			}
			text = text[1:]
			switch {
			case c == '\\':
				if text == "" {
					return nil, errEscape
				}
				var b byte
				b, text = decodeEscape(text)
				word.WriteByte(b)
			case c == openQuote:
				openQuote = 0
			case openQuote == 0 && (c == '"' || c == '\''):
				openQuote = c
			default:
				word.WriteByte(c)
			}
		}
		if openQuote != 0 {
			return nil, errQuote
		}
		words = append(words, word.String())
	}
}

func decodeEscape(text string) (c byte, rest string) {
	c = text[0]
	switch {
	case c == 'x' && len(text) > 1 && digitValue(text[1]) < hexadecimal:
		return parseDigits(text[1:], hexadecimal, len(text)) // len(text) as the limit allows any number of digits
	case c == 'c' && len(text) > 1:
		return text[1] & 0x1f, text[2:] // A control character is the low five bits of its letter: \cA is 1.
	case digitValue(c) < octal:
		const maxOctalDigits = 3
		return parseDigits(text, octal, maxOctalDigits)
	}
	const letters, meanings = "abEfnrtv", "\a\b\x1b\f\n\r\t\v" // in the same order
	if i := strings.IndexByte(letters, c); i >= 0 {
		c = meanings[i]
	}
	return c, text[1:]
}

const (
	octal       = 8
	hexadecimal = 16
	noDigit     = 255 // larger than any base, so digitValue(c) < base tests whether c is a digit of that base
)

func parseDigits(text string, base byte, maxDigits int) (c byte, rest string) {
	i := 0
	for i < maxDigits && i < len(text) && digitValue(text[i]) < base {
		c = c*base + digitValue(text[i])
		i++
	}
	return c, text[i:]
}

func digitValue(c byte) byte {
	switch {
	case c >= '0' && c <= '9':
		return c - '0'
	case c >= 'a' && c <= 'f':
		return c - 'a' + 10
	case c >= 'A' && c <= 'F':
		return c - 'A' + 10
	}
	return noDigit
}
