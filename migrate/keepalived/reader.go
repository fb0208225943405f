package keepalived

import (
	"bytes"
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"headgate/internal/lazyregexp"
)

// SyntaxError reports a file that is not a valid keepalived.conf. It quotes nothing, because the file may hold a password.
type SyntaxError struct {
	Place   Place
	Message string
}

func (e *SyntaxError) Error() string {
	if e.Place.Line == 0 {
		return e.Place.File + ": " + e.Message
	}
	return e.Place.String() + ": " + e.Message
}

// Limits on the input. The largest real files have a few thousand lines.
const (
	// MaxBytes bounds a file together with all that it includes.
	MaxBytes                  = 1 << 20
	maxExpanded               = 1 << 20 // the total bytes that parameter substitution may produce
	extraBytesPerSubstitution = 64      // each substitution costs this much extra, so that maxExpanded also limits their number
	maxLines                  = 100_000 // after substitution
	maxFiles                  = 100
	maxIncludeDepth           = 8
	maxParameters             = 1000
)

type line struct {
	place Place
	text  string
}

// reader is the preprocessor of keepalived.conf. It removes comments, evaluates @id conditions, substitutes $parameters and follows
// includes. See "Conditional configuration" and "Parameter substitution" in keepalived.conf(5).
//
// "@lb1" means "only on lb1", and "@^lb1" means "on all other hosts".
type reader struct {
	id        string                                       // this host's configuration ID, for @id conditions
	include   func(from, pattern string) ([]Source, error) // reads included files; nil if includes are not followed
	params    map[string]string                            // multi-line values contain \n
	findings  findingCollector
	lines     []line
	remaining struct{ bytes, expanded, files int } // how much of each limit is left
}

func newReader(o Options) *reader {
	// keepalived predefines ${_HASH} and ${_BANG} for the two comment characters, and ${_PWD} for the current file's folder.
	r := &reader{id: o.ID, include: o.Include, params: map[string]string{"_HASH": "#", "_BANG": "!"}}
	r.remaining.bytes = MaxBytes
	r.remaining.expanded = maxExpanded
	r.remaining.files = maxFiles
	return r
}

func (r *reader) readFile(s Source, depth int) error {
	wholeFile := Place{File: s.Name}
	r.remaining.bytes -= len(s.Text)
	r.remaining.files--
	switch {
	case r.remaining.bytes < 0:
		return &SyntaxError{wholeFile, fmt.Sprintf("the file and its includes are larger than %d bytes; "+
			"check that it is a keepalived.conf", MaxBytes)}
	case r.remaining.files < 0:
		return &SyntaxError{wholeFile, fmt.Sprintf("more than %d files are included", maxFiles)}
	case depth > maxIncludeDepth:
		return &SyntaxError{wholeFile, fmt.Sprintf("includes are nested more than %d levels deep; "+
			"check whether a file includes itself", maxIncludeDepth)}
	}
	r.params["_PWD"] = path.Dir(s.Name)
	raw, err := stripComments(s)
	if err != nil {
		return err
	}
	return r.processLines(r.joinDefinitions(raw), s.Name, depth)
}

func stripComments(s Source) ([]line, error) {
	var lines []line
	for i, b := range bytes.Split(s.Text, []byte("\n")) {
		at := Place{File: s.Name, Line: i + 1}
		if j := bytes.IndexFunc(b, isForbiddenControlCharacter); j >= 0 {
			return nil, &SyntaxError{at, fmt.Sprintf("the file contains the byte 0x%02x, so it is not a text file; "+
				"check that it is a keepalived.conf", b[j])}
		}
		text, errorMessage := cutComment(strings.Trim(string(b), " \t\r"))
		if errorMessage != "" {
			return nil, &SyntaxError{at, errorMessage}
		}
		if !utf8.ValidString(text) {
			return nil, &SyntaxError{at, "the line is not valid UTF-8; save the file as UTF-8"}
		}
		lines = append(lines, line{at, text})
	}
	return lines, nil
}

func isForbiddenControlCharacter(c rune) bool {
	if c == '\t' || c == '\r' {
		return false
	}
	return c < ' ' || c == 0x7f
}

// cutComment cuts a line at the first # or ! outside of double quotes. \# and \! are literal characters.
// If the line is malformed, the second result says why.
func cutComment(text string) (content, errorMessage string) {
	var b strings.Builder
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\' && i+1 < len(text):
			i++
			escapesComment := text[i] == '#' || text[i] == '!'
			if quoted || !escapesComment {
				b.WriteByte(c)
			}
			b.WriteByte(text[i])
		case !quoted && (c == '#' || c == '!'):
			content = strings.TrimRight(b.String(), " \t")
			// In `$A=x # note \`, the backslash after the comment still continues the line. Two backslashes would escape each other.
			trailingBackslashes := len(text) - len(strings.TrimRight(text, `\`))
			if trailingBackslashes%2 == 1 {
				content += ` \`
			}
			return content, ""
		default:
			if c == '"' {
				quoted = !quoted
			}
			b.WriteByte(c)
		}
	}
	if quoted {
		return "", `a double quote (") is not closed; add the closing quote`
	}
	return b.String(), ""
}

func (r *reader) joinDefinitions(raw []line) []line {
	var out []line
	for i := 0; i < len(raw); i++ {
		l := raw[i]
		_, text := r.evalCondition(l) // a definition may follow an @id condition
		if strings.HasSuffix(l.text, `\`) && definitionPattern.MatchString(text) {
			joined, lineCount := joinContinuedLines(raw[i:])
			l.text = joined
			i += lineCount - 1
		}
		if l.text != "" {
			out = append(out, l)
		}
	}
	return out
}

func joinContinuedLines(lines []line) (joined string, lineCount int) {
	var parts []string
	for _, l := range lines {
		lineCount++
		if l.text == "" {
			continue
		}
		part, continues := strings.CutSuffix(l.text, `\`)
		parts = append(parts, strings.TrimRight(part, " \t"))
		if !continues {
			break
		}
	}
	return strings.Join(parts, "\n"), lineCount
}

var (
	definitionPattern = lazyregexp.New(`(?s)^\$([A-Za-z_][A-Za-z0-9_]*)=[ \t]*(.*)$`)
	// parameterPattern matches ${NAME} (group 1), or $NAME before white space or the end of the line (group 2).
	parameterPattern = lazyregexp.New(`\$(?:\{([A-Za-z_][A-Za-z0-9_]*)\}|([A-Za-z_][A-Za-z0-9_]*)(?:[ \t]|$))`)
	includeDirective = lazyregexp.New(`^include[rmwba]?[ \t]+(.+)$`)
)

func (r *reader) evalCondition(l line) (applies bool, text string) {
	afterAt, conditional := strings.CutPrefix(l.text, "@")
	if !conditional {
		return true, l.text
	}
	idAndText, negated := strings.CutPrefix(afterAt, "^")
	idEnd := strings.IndexAny(idAndText, " \t")
	if idEnd < 0 {
		return false, ""
	}
	isThisHost := r.id != "" && idAndText[:idEnd] == r.id
	text = strings.TrimLeft(idAndText[idEnd:], " \t")
	if negated {
		return !isThisHost, text
	}
	return isThisHost, text
}

// processLines processes the lines in order. A line with a parameter is replaced by its expansion, which may have several lines. Those
// lines are processed next, because they may contain further parameters, conditions or includes. So the pending lines are kept in a stack.
func (r *reader) processLines(stack []line, file string, depth int) error {
	slices.Reverse(stack)
	for len(stack) > 0 {
		l := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		applies, text := r.evalCondition(l)
		if !applies {
			r.findings.add(Note, l.place,
				"lines for other configuration IDs (@) are left out; the ID of this host is assumed to be %s; "+
					"pass --config-id to use another one", displayName(r.id))
			continue
		}
		if text == "" {
			continue
		}
		if parts := definitionPattern.FindStringSubmatch(text); parts != nil {
			if len(r.params) == maxParameters {
				return &SyntaxError{l.place, fmt.Sprintf("the file defines more than %d parameters", maxParameters)}
			}
			name, value := parts[1], parts[2]
			r.params[name] = strings.TrimLeft(value, "\n") // A multi-line value may start on the line after the "=".
			continue
		}
		if found := includeDirective.FindStringSubmatch(text); found != nil {
			if err := r.readInclude(l.place, found[1], depth); err != nil {
				return err
			}
			r.params["_PWD"] = path.Dir(file) // the included file has changed it
			continue
		}
		if strings.HasPrefix(text, "~") {
			r.findings.add(LeftOut, l.place, "~SEQ and ~LST are not expanded; replace them with the lines that they generate")
			continue
		}
		expanded, err := r.expandFirstParameter(l.place, text)
		if err != nil {
			return err
		}
		if expanded == nil {
			r.lines = append(r.lines, line{l.place, text})
			if len(r.lines) > maxLines {
				return &SyntaxError{l.place, fmt.Sprintf("the file has more than %d lines after its parameters are expanded", maxLines)}
			}
			continue
		}
		slices.Reverse(expanded)
		stack = append(stack, expanded...)
	}
	return nil
}

func parameterAt(text string, offsets []int) (name string, start, end int) {
	matchStart, matchEnd := offsets[0], offsets[1]
	bracedStart, bracedEnd := offsets[2], offsets[3] // NAME in ${NAME}, or -1
	bareStart, bareEnd := offsets[4], offsets[5]     // NAME in $NAME, or -1
	if bracedStart >= 0 {
		return text[bracedStart:bracedEnd], matchStart, matchEnd
	}
	return text[bareStart:bareEnd], matchStart, bareEnd // The white space after the name stays.
}

func (r *reader) expandFirstParameter(at Place, text string) ([]line, error) {
	for _, offsets := range parameterPattern.FindAllStringSubmatchIndex(text, -1) {
		name, start, end := parameterAt(text, offsets)
		value, defined := r.params[name]
		if !defined {
			continue
		}
		substituted := text[:start] + value + text[end:]
		r.remaining.expanded -= len(substituted) + extraBytesPerSubstitution
		if r.remaining.expanded < 0 {
			return nil, &SyntaxError{at, "the parameters ($) expand to too much text; check whether a parameter refers to itself"}
		}
		lines := []line{}
		for part := range strings.SplitSeq(substituted, "\n") {
			lines = append(lines, line{at, strings.Trim(part, " \t")})
		}
		return lines, nil
	}
	return nil, nil
}

func (r *reader) readInclude(at Place, pattern string, depth int) error {
	pattern = strings.Trim(pattern, `"`)
	if r.include == nil {
		r.findings.add(LeftOut, at, "include %s was not read; pass --include to read it", displayName(pattern))
		return nil
	}
	files, err := r.include(at.File, pattern)
	if err != nil {
		r.findings.add(LeftOut, at, "include %s: %v", displayName(pattern), err)
		return nil
	}
	for _, f := range files {
		if err := r.readFile(f, depth+1); err != nil {
			return err
		}
	}
	return nil
}
