package keepalived

import (
	"fmt"
	"strings"

	"headgate/internal/lazyregexp"
)

// statement is one statement of keepalived.conf: a keyword, its arguments, and optionally a block of nested statements.
type statement struct {
	place    Place
	words    []string // at least one
	raw      string   // the unsplit text up to any brace; script commands need it, because they have other quoting rules
	hasBlock bool     // true even if the block is empty
	block    []*statement
}

func (s *statement) keyword() string { return s.words[0] }

func (s *statement) word(i int) string {
	if i < len(s.words) {
		return s.words[i]
	}
	return ""
}

func (s *statement) values() []string {
	list := append([]string{}, s.words[1:]...)
	for _, inner := range s.block {
		list = append(list, inner.words...)
	}
	return list
}

// maxDepth exceeds the deepest nesting that keepalived has (virtual_server, real_server, a check, url).
const maxDepth = 16

// A block's opening brace may be on the keyword's line or on the next line.
func parse(lines []line) ([]*statement, error) {
	root := &statement{hasBlock: true}
	openBlocks := []*statement{root} // the stack of unclosed blocks
	for _, l := range lines {
		for rest := l.text; rest != ""; {
			braceIndex := indexBrace(rest)
			words, errorMessage := splitWords(rest[:braceIndex])
			if errorMessage != "" {
				return nil, &SyntaxError{l.place, errorMessage}
			}
			innermost := openBlocks[len(openBlocks)-1]
			if len(words) > 0 {
				innermost.block = append(innermost.block, &statement{place: l.place, words: words, raw: strings.TrimSpace(rest[:braceIndex])})
			}
			if braceIndex == len(rest) {
				break
			}
			if rest[braceIndex] == '{' {
				openBlocks, errorMessage = openBlock(openBlocks)
			} else {
				openBlocks = openBlocks[:len(openBlocks)-1]
				if len(openBlocks) == 0 {
					errorMessage = "this } has no matching {; remove it"
				}
			}
			if errorMessage != "" {
				return nil, &SyntaxError{l.place, errorMessage}
			}
			rest = rest[braceIndex+1:]
		}
	}
	if len(openBlocks) > 1 {
		s := openBlocks[len(openBlocks)-1]
		return nil, &SyntaxError{s.place, fmt.Sprintf("the block of %s is not closed; add the missing }", displayName(s.keyword()))}
	}
	return root.block, nil
}

func openBlock(openBlocks []*statement) (deeper []*statement, errorMessage string) {
	block := openBlocks[len(openBlocks)-1].block
	lacksKeyword := len(block) == 0 || block[len(block)-1].hasBlock // A statement can have only one block.
	if lacksKeyword {
		return openBlocks, "this { has no keyword before it"
	}
	if len(openBlocks) > maxDepth {
		return openBlocks, fmt.Sprintf("blocks are nested more than %d levels deep; check that this file is a keepalived.conf", maxDepth)
	}
	s := block[len(block)-1]
	s.hasBlock = true
	return append(openBlocks, s), ""
}

// bracedParameter matches a parameter such as ${NAME}, whose braces do not open a block.
var bracedParameter = lazyregexp.New(`^\$\{[A-Za-z_][A-Za-z0-9_]*\}`)

func indexBrace(text string) int {
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '$':
			if parameter := bracedParameter.FindString(text[i:]); parameter != "" {
				i += len(parameter) - 1
			}
		case c == '{' || c == '}':
			return i
		}
	}
	return len(text)
}

func splitWords(text string) (words []string, errorMessage string) {
	for {
		text = strings.TrimLeft(text, " \t\r")
		if text == "" {
			return words, ""
		}
		if rest, quoted := strings.CutPrefix(text, `"`); quoted {
			end := indexUnescaped(rest, `"`)
			if end == len(rest) {
				return nil, `a double quote (") is not closed; add the closing quote`
			}
			words = append(words, rest[:end])
			text = rest[end+1:]
			continue
		}
		end := indexUnescaped(text, " \t\r\"")
		words = append(words, text[:end])
		text = text[end:]
	}
}

// indexUnescaped is like strings.IndexAny, but skips escaped characters, and returns len(text) if there is no match.
func indexUnescaped(text, characters string) int {
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case strings.IndexByte(characters, c) >= 0:
			return i
		}
	}
	return len(text)
}
