package text

import "testing"

// The test formats each sample in ops/overview/testdata as `headgate top` does, and compares the text with the golden file in
// testdata/top.
func TestTop(t *testing.T) { checkGoldenOutputs(t, "ops/overview", "top", TopView{}.Top) }

// In a small terminal, the same samples must be cut to fit. The golden files are in testdata/top-small.
func TestTopInASmallTerminal(t *testing.T) {
	checkGoldenOutputs(t, "ops/overview", "top-small", TopView{Width: 79, Height: 23}.Top)
}
