// Package search helps tests that search source text. Such a test passes for ever once a rename has made its pattern match nothing,
// and it fails for no reason if it knows the name of a local variable. [Pattern] prevents the first, and [NormalizeLua] the second.
package search

import (
	"regexp"
	"testing"
)

// Pattern is a list of regular expressions, each of which must match at least once during a test.
//
// A test that forbids something therefore also searches the files in which it is allowed.
type Pattern struct {
	expressions []*regexp.Regexp
	matched     []bool
}

// Compile returns a Pattern. When the test ends, it fails for each expression that has never matched.
func Compile(tb testing.TB, expressions ...string) *Pattern {
	tb.Helper()
	p := &Pattern{matched: make([]bool, len(expressions))}
	for _, expression := range expressions {
		p.expressions = append(p.expressions, regexp.MustCompile(expression))
	}
	tb.Cleanup(func() {
		tb.Helper()
		for i, expression := range expressions {
			if !p.matched[i] {
				tb.Errorf("the pattern %#q matches nothing: adapt it to the source, or remove it", expression)
			}
		}
	})
	return p
}

// FindAll returns the matches of all expressions, each with its groups.
func (p *Pattern) FindAll(text string) [][]string {
	var all [][]string
	for i, expression := range p.expressions {
		matches := expression.FindAllStringSubmatch(text, -1)
		p.matched[i] = p.matched[i] || len(matches) > 0
		all = append(all, matches...)
	}
	return all
}
