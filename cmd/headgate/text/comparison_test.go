package text

import (
	"strings"
	"testing"
	"time"
)

// The test formats each sample report in ops/compare/testdata and compares the text with the golden file in testdata/comparison.
func TestComparison(t *testing.T) { checkGoldenOutputs(t, "ops/compare", "comparison", Comparison) }

// The test runs 200 steps of one second each. In a log, the bar prints 11 lines (0%, 10%, … 100%). On a terminal, it redraws one line
// and erases it at the end.
func TestProgressBarInLogAndOnTerminal(t *testing.T) {
	var log, screen strings.Builder
	inLog, onScreen := Bar{W: &log}, Bar{W: &screen, Overwrite: true}
	for done := range 201 {
		inLog.Show(done, 200, time.Duration(done)*time.Second)
		onScreen.Show(done, 200, time.Duration(done)*time.Second)
	}
	inLog.End()
	onScreen.End()
	const halfwayBar = "[===============               ] 100 of 200, 1m40s left"
	if got := log.String(); strings.Count(got, "\n") != 11 || !strings.Contains(got, halfwayBar+"\n") || strings.Contains(got, eraseLine) {
		t.Errorf("in a log:\n%s", got)
	}
	if got := screen.String(); strings.Contains(got, "\n") || !strings.Contains(got, halfwayBar) ||
		!strings.HasSuffix(got, "200 of 200"+eraseLine) {
		t.Errorf("on a terminal: %q", got)
	}
}
