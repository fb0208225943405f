package spelling

import "testing"

func TestDistance(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want int
	}{
		{"", "", 0}, {"", "abc", 3}, {"abc", "", 3}, {"same", "same", 0},
		{"kitten", "sitting", 3}, {"rewrite-taget", "rewrite-target", 1}, {"ab", "ba", 1}, {"auht-ulr", "auth-url", 2},
	} {
		if got := Distance(c.a, c.b); got != c.want {
			t.Errorf("Distance(%q, %q) = %d, want %d", c.a, c.b, got, c.want)
		}
		if got := Distance(c.b, c.a); got != c.want {
			t.Errorf("Distance(%q, %q) = %d, want %d: it must be symmetric", c.b, c.a, got, c.want)
		}
	}
}

func TestALimitChangesNoDistanceWithinIt(t *testing.T) {
	words := []string{"", "a", "ab", "ba", "abc", "cab", "badc", "abcd", "auth-url", "auht-ulr", "auth-tls-secret", "url-auth"}
	for _, a := range words {
		for _, b := range words {
			for limit := range 5 {
				if got, want := DistanceUpTo(a, b, limit), min(Distance(a, b), limit+1); got != want {
					t.Errorf("DistanceUpTo(%q, %q, %d) = %d, want %d", a, b, limit, got, want)
				}
			}
		}
	}
}
