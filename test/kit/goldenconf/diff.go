package goldenconf

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pmezard/go-difflib/difflib"
)

// diff returns the hunks that turn one nginx.conf, base, into another, text. Hunks have no line numbers. Each starts with "@@" and
// anchor lines (prefix " "), which are the enclosing blocks and the line before the change. Removed ("-") and added ("+") lines follow.
func diff(base, text string) string {
	from, to := fold(base), fold(text)
	blocks := enclosingBlocks(from)
	var out strings.Builder
	next := 0 // the position in from that apply will have reached
	for _, op := range difflib.NewMatcherWithJunk(withBlockContext(from), withBlockContext(to), false, nil).GetOpCodes() {
		if op.Tag == 'e' { // an unchanged range
			continue
		}
		out.WriteString("@@\n")
		if before := op.I1 - 1; before >= 0 {
			for _, anchor := range append(slices.Clone(blocks[before]), before) {
				// apply skips to the next line with the anchor's text. So to reach the second "server {", the anchor must appear twice.
				for ; next <= anchor; next++ {
					if from[next] == from[anchor] {
						out.WriteString(" " + from[anchor])
					}
				}
			}
		}
		for _, line := range from[op.I1:op.I2] {
			out.WriteString("-" + line)
		}
		for _, line := range to[op.J1:op.J2] {
			out.WriteString("+" + line)
		}
		next = op.I2
	}
	return out.String()
}

// apply applies the hunks from diff to base.
func apply(base, hunks string) (string, error) {
	rest := fold(base)
	var out []string
	for line := range strings.Lines(hunks) {
		switch at := slices.Index(rest, line[1:]); {
		case line == "@@\n":
		case line[0] == '+':
			out = append(out, line[1:])
		case line[0] == '-' && at == 0:
			rest = rest[1:]
		case line[0] == ' ' && at >= 0:
			out, rest = append(out, rest[:at+1]...), rest[at+1:]
		default:
			return "", fmt.Errorf("the line %q does not fit nginx.conf", line)
		}
	}
	return unfold(strings.Join(append(out, rest...), "")), nil
}

// enclosingBlocks returns, for each line, the lines that open the blocks around it. A closing brace is inside its block.
func enclosingBlocks(lines []string) [][]int {
	blocks := make([][]int, len(lines))
	var open []int
	for i, line := range lines {
		blocks[i] = slices.Clone(open)
		line = strings.TrimSpace(line)
		if strings.HasSuffix(line, "{") {
			open = append(open, i)
		} else if strings.HasPrefix(line, "}") && len(open) > 0 {
			open = open[:len(open)-1]
		}
	}
	return blocks
}

// withBlockContext prefixes each line with its enclosing blocks, so that equal lines in different locations do not match.
func withBlockContext(lines []string) []string {
	keys := slices.Clone(lines)
	for i, blocks := range enclosingBlocks(lines) {
		for _, opener := range slices.Backward(blocks) {
			keys[i] = lines[opener] + keys[i]
		}
	}
	return keys
}

const sameBody = " as above }\n"

// upstream matches an upstream block. Group 1 is its first line, and group 2 is its body, whether folded or not.
var upstream = regexp.MustCompile(`(?ms)^(    upstream \S+ \{)(` + sameBody + `|\n.*?^    \}\n)`)

// fold splits text into lines. It shortens an upstream block to one line if it has the same body as the previous upstream block.
func fold(text string) []string {
	var last string
	return slices.Collect(strings.Lines(upstream.ReplaceAllStringFunc(text, func(block string) string {
		m := upstream.FindStringSubmatch(block)
		if m[2] == last {
			return m[1] + sameBody
		}
		last = m[2]
		return block
	})))
}

func unfold(text string) string {
	var last string
	return upstream.ReplaceAllStringFunc(text, func(block string) string {
		m := upstream.FindStringSubmatch(block)
		if m[2] != sameBody {
			last = m[2]
		}
		return m[1] + last
	})
}
