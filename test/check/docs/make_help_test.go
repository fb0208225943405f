package docs

import (
	"os/exec"
	"strings"
	"testing"
	"unicode/utf8"

	"headgate/test/kit/product"
)

func TestMakeHelpFitsATerminalAndBeginsWithTheEverydayTargets(t *testing.T) {
	product.DependOnSources(t, "Makefile", "bench/benchmarks.mk", "scripts")
	out, err := exec.CommandContext(t.Context(), "make", "-C", "../../..", "--no-print-directory", "help").Output()
	product.Must(t, err)
	if !strings.HasPrefix(string(out), "\nEvery day\n  make run ") {
		t.Errorf("the help begins with:\n%.200s", out)
	}
	for line := range strings.SplitSeq(string(out), "\n") {
		if utf8.RuneCountInString(line) > 100 {
			t.Errorf("longer than 100 columns: %s", line)
		}
	}
}
