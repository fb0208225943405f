package terminal

import (
	"strings"
	"testing"
)

func TestScreenWrapsProseButNoCommand(t *testing.T) {
	for text, want := range map[string]string{
		"label - one two three four five six\n":             "label - one two three four\n        five six\n",
		"label then run `systemctl restart headgate` now\n": "label then run\n      `systemctl restart headgate`\n      now\n",
		"      -> ufw route allow in on eth0 to any\n":      "      -> ufw route allow in on eth0 to any\n",
		"      Code → journalctl -u headgate -n 50\n":       "      Code\n      → journalctl -u headgate -n 50\n",
	} {
		var got strings.Builder
		if err := Print(Screen{Writer: &got, Width: 28}, text, len("label ")); err != nil || got.String() != want {
			t.Errorf("got %q and %v, want %q", got.String(), err, want)
		}
	}
}

func TestScreenColorsStatesButNoNames(t *testing.T) {
	var got strings.Builder
	err := PrintUnwrapped(Screen{Writer: &got, Color: true}, "ok.test  shop/error  Gone (error)\nheadgate  ok\n")
	if want := "ok.test  shop/error  Gone (\x1b[31merror\x1b[0m)\nheadgate  \x1b[32mok\x1b[0m\n"; err != nil || got.String() != want {
		t.Errorf("got %q and %v, want %q", got.String(), err, want)
	}
}
