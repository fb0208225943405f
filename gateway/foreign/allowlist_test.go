package foreign

import "testing"

func TestAnAllowlistThatRestrictsIPv6IsNotOpen(t *testing.T) {
	for value, wantOpen := range map[string]bool{
		"":                         true,
		"0.0.0.0/0":                true,
		"0.0.0.0/0, ::/0":          true,
		"0.0.0.0/0, 2001:db8::/32": false,
		"192.0.2.0/24, ::/0":       false,
	} {
		if got := allowsEveryone("haproxy.org/allow-list", value); got != wantOpen {
			t.Errorf("%q: got open=%t, want %t", value, got, wantOpen)
		}
	}
}
