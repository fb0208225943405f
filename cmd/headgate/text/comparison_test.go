package text

import (
	"testing"

	"headgate/cmd/headgate/text/findings"
)

// findings.Comparison prints a report of the package ops/compare as text. The test prints each sample report in ops/compare/testdata, and
// compares the text with the golden file of the same name in testdata/comparison.
func TestComparison(t *testing.T) {
	checkGoldenOutputs(t, "ops/compare", "comparison", findings.Comparison)
}
