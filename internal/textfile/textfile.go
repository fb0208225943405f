// Package textfile reads text files from any editor: in UTF-8, or in UTF-16 with a byte order mark (BOM), and with any line endings.
// It also splits PEM into blocks, rewords the errors of YAML and JSON parsers, and makes text safe to print.
// The text may contain secrets, so the errors of this package never quote it.
package textfile

import (
	"bytes"
	"fmt"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"headgate/internal/lazyregexp"
)

// BOM is the byte order mark in UTF-8.
const BOM = "\uFEFF"

// HasZeroBytes completes a sentence about a text with NUL bytes, with their usual causes and the fix.
const HasZeroBytes = "has zero bytes, as in UTF-16 without a byte order mark, mixed encodings or binary data: save it as UTF-8 text"

// Error is a mistake in a text. Lines count from 1.
type Error struct {
	Line   int
	Reason string
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Reason) }

// bomAtLineStart also matches after indentation, where a template may have included a file.
var bomAtLineStart = lazyregexp.New(`(?m)^([ \t]*)\x{FEFF}+`)

// Decode returns text with LF line endings, and without BOMs at the start of lines, where `cat a b` leaves them. It converts UTF-16 to
// UTF-8 if a BOM announces it. Other bytes stay unchanged, such as those of Latin-1.
//
// If the result has a NUL byte, or if UTF-8 was appended to UTF-16, Decode returns an *Error together with it.
func Decode(data []byte) ([]byte, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil {
		return nil, fmt.Errorf("decode the text: %w", err)
	}
	if bytes.IndexByte(text, '\r') >= 0 {
		text = bytes.ReplaceAll(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")), []byte("\r"), []byte("\n"))
	}
	if bytes.Contains(text, []byte(BOM)) {
		text = bomAtLineStart.ReplaceAll(text, []byte("$1"))
	}
	if offset := bytes.IndexByte(text, 0); offset >= 0 {
		return text, &Error{lineAt(text, offset), "it " + HasZeroBytes}
	}
	isUTF16 := bytes.HasPrefix(data, []byte("\xff\xfe")) || bytes.HasPrefix(data, []byte("\xfe\xff"))
	if isUTF16 && endsInASCII.Match(data[max(0, len(data)-asciiEndBytes):]) {
		return text, &Error{lineAt(text, len(text)), mixesEncodings}
	}
	return text, nil
}

const mixesEncodings = "it mixes UTF-16 and UTF-8: save each part as UTF-8 before you join them"

// endsInASCII matches what `echo >>` leaves at the end of a file. In UTF-16, these bytes would be Chinese characters without a final line
// break, and the last of them would have to contain the byte of a line feed.
var endsInASCII = lazyregexp.New(`^[\r\n -~]{5}\n$`)

const asciiEndBytes = 6

func lineAt(text []byte, offset int) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }
