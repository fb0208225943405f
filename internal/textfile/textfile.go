// Package textfile reads text as people save it: in UTF-8 or UTF-16, with any line ends and with byte order marks. It also splits PEM
// into blocks, rewords the errors of YAML and JSON parsers, and makes text printable. Any such text may hold a secret, so no error of
// this package quotes it.
package textfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"unicode/utf16"
	"unicode/utf8"
)

// BOM is the byte order mark in UTF-8.
const BOM = "\uFEFF"

// Error is a mistake in a text. Lines count from 1.
type Error struct {
	Line   int
	Reason string
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Reason) }

// Decode returns the text in UTF-8, with LF as line end and without byte order marks at the start of a line. The encoding may change
// from one line to the next, as after `cat a b` or PowerShell's >>. Bytes of 8-bit encodings are passed on. With an error, which is
// an *Error, the result is what could be decoded. It may share memory with data.
func Decode(data []byte) ([]byte, error) {
	if bytes.IndexByte(data, 0) < 0 && bytes.IndexByte(data, '\r') < 0 && !bytes.Contains(data, []byte(BOM)) && utf8.Valid(data) {
		return data, nil
	}
	text := make([]byte, 0, len(data))
	var order binary.ByteOrder
	afterCR := false
	for len(data) > 0 {
		var line []byte
		if order = byteOrder(data, order); order == nil {
			line, data = cutLine(data)
		} else {
			line, data = cutWideLine(data, order)
		}
		if !afterCR || order == nil || line[0] != '\n' {
			text = appendWithoutBOM(text, line)
		}
		if afterCR = line[len(line)-1] == '\r'; afterCR {
			text[len(text)-1] = '\n'
		}
	}
	if at := bytes.IndexByte(text, 0); at >= 0 {
		return text, &Error{lineAt(text, at), "it is binary data, UTF-32 or damaged UTF-16: save it as UTF-8 text"}
	}
	return text, nil
}

// byteOrder returns the order of the UTF-16 line that data begins with, or nil for a line of bytes. last is that of the line before.
func byteOrder(data []byte, last binary.ByteOrder) binary.ByteOrder {
	// Sixteen bytes of ASCII could also be eight Chinese characters, but no line of our formats begins with so many.
	const sample = 16
	switch start := data[:min(len(data), sample)]; {
	case bytes.HasPrefix(start, []byte{0xff, 0xfe}):
		return binary.LittleEndian
	case bytes.HasPrefix(start, []byte{0xfe, 0xff}):
		return binary.BigEndian
	case len(start) < 4:
		return last
	case isASCII(start[0]) && start[1] == 0 && isASCII(start[2]) && start[3] == 0:
		return binary.LittleEndian
	case start[0] == 0 && isASCII(start[1]) && start[2] == 0 && isASCII(start[3]):
		return binary.BigEndian
	case bytes.HasPrefix(start, []byte(BOM)), !slices.ContainsFunc(start, func(c byte) bool { return !isASCII(c) }):
		return nil
	}
	return last
}

func isASCII(c byte) bool { return c > 0 && c < utf8.RuneSelf }

// cutLine cuts after the first CR or LF. It drops the LF of a CRLF, which could look like the start of UTF-16.
func cutLine(data []byte) (line, rest []byte) {
	end := bytes.IndexAny(data, "\r\n")
	switch {
	case end < 0:
		return data, nil
	case bytes.HasPrefix(data[end:], []byte("\r\n")):
		return data[:end+1], data[end+2:]
	}
	return data[:end+1], data[end+1:]
}

// cutWideLine is cutLine for UTF-16. What is not valid becomes NUL.
func cutWideLine(data []byte, order binary.ByteOrder) (line, rest []byte) {
	for len(data) >= 2 {
		r := rune(order.Uint16(data))
		if data = data[2:]; utf16.IsSurrogate(r) && len(data) >= 2 {
			if pair := utf16.DecodeRune(r, rune(order.Uint16(data))); pair != utf8.RuneError {
				r = pair
				data = data[2:]
			}
		}
		if utf16.IsSurrogate(r) {
			r = 0
		}
		if line = utf8.AppendRune(line, r); r == '\r' || r == '\n' {
			return line, data
		}
	}
	if len(data) > 0 {
		line = append(line, 0)
	}
	return line, nil
}

// appendWithoutBOM also finds the mark of a file that a template has indented.
func appendWithoutBOM(text, line []byte) []byte {
	rest := bytes.TrimLeft(line, " \t")
	text = append(text, line[:len(line)-len(rest)]...)
	return append(text, bytes.TrimLeft(rest, BOM)...)
}

func lineAt(text []byte, offset int) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }
