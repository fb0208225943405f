package docs

import (
	"regexp"
	"testing"
)

// A screen reader names each cell by its column's heading.
func TestEveryTableColumnHasAHeading(t *testing.T) {
	headingRow := regexp.MustCompile(`(?m)^ *(\|.*\|)\n *\|[-:| ]+\|$`)
	emptyCell := regexp.MustCompile(`(^|[^\\])\| *\|`)
	tables := 0
	for _, p := range readPages(t) {
		for _, match := range headingRow.FindAllStringSubmatch(p.text, -1) {
			tables++
			if emptyCell.MatchString(match[1]) {
				t.Errorf("%s: a column has no heading: %s", p.path, match[1])
			}
		}
	}
	if tables == 0 {
		t.Error("no table was found")
	}
}
