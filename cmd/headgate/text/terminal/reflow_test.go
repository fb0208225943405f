package terminal

import "testing"

func TestReflow(t *testing.T) {
	for text, want := range map[string]string{
		"one two three four five six seven\neight\n\nnine":   "one two three four five six\nseven eight\n\nnine\n",
		"one two three then 'headgate vip\nstatus'.":         "one two three then\n'headgate vip status'.\n",
		"Codes:\n  0  one two three four five six\n     ten": "Codes:\n  0  one two three four five\n     six ten\n",
		"  - one two three four five six seven\n  - eight":   "  - one two three four five\n    six seven\n  - eight\n",
		"In YAML:\n  bgp:\n    asn: 1\n    peers: []\nEnd":   "In YAML:\n  bgp:\n    asn: 1\n    peers: []\nEnd\n",
	} {
		if got := Reflow(text, 30); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestWrapCommands(t *testing.T) {
	for text, want := range map[string]string{
		"  short  # stays":                          "  short  # stays\n",
		"  headgate init --vip 192.0.2.10 --start":  "  headgate init \\\n    --vip 192.0.2.10 --start\n",
		"  headgate status | jq '.one | .two .six'": "  headgate status | jq \\\n    '.one | .two .six'\n",
		"  headgate dashboard   # for a wall":       "  # for a wall\n  headgate dashboard\n",
		"  headgate \\\n    run":                    "  headgate run\n",
	} {
		if got := WrapCommands(text, 30); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
