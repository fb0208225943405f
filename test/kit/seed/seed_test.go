package seed

import "testing"

// Of reads the seed for randomized tests from an environment variable. The default is 1, and "random" gives a new seed on each call.
func TestOf(t *testing.T) {
	for text, want := range map[string]uint64{"": 1, "42": 42} {
		t.Setenv(seedVariable, text)
		if got := Of(t); got != want {
			t.Errorf("%s=%s gives %d, want %d", seedVariable, text, got, want)
		}
	}
	t.Setenv(seedVariable, "random")
	if first, second := Of(t), Of(t); first == second {
		t.Errorf("two fresh seeds are both %d", first)
	}
}
