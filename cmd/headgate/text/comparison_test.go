package text

import (
	"testing"

	"headgate/cmd/headgate/text/findings"
)

// The test formats each sample report in ops/compare/testdata and compares the text with the golden file in testdata/comparison.
func TestComparison(t *testing.T) {
	checkGoldenOutputs(t, "ops/compare", "comparison", findings.Comparison)
}
