package shell

import (
	"os/exec"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestQuote(t *testing.T) {
	for text, want := range map[string]string{
		"/etc/headgate/headgate.yaml": "/etc/headgate/headgate.yaml",
		"":                            "''",
		"a b":                         "'a b'",
		"it's":                        `'it'\''s'`,
		"$(reboot)":                   "'$(reboot)'",
		"~/x":                         "'~/x'",
	} {
		if got := Quote(text); got != want {
			t.Errorf("%q is written %s, want %s", text, got, want)
		}
	}
}

// A real shell must turn the quoted text back into the original. printf appends a "." to each of its arguments, so if the shell split the
// text into several words, the output would have extra dots.
func TestQuoteRoundTripsThroughAShell(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringMatching(`[ -~\n\täöü✓]{0,20}`).Draw(t, "text")
		out, err := exec.Command("sh", "-c", "printf %s. "+Quote(text)).Output() // passing random text to a shell is the point of the test
		if got, _ := strings.CutSuffix(string(out), "."); err != nil || got != text {
			t.Fatalf("%q came back as %q, %v", text, got, err)
		}
	})
}
