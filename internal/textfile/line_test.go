package textfile

import "testing"

func TestOneLine(t *testing.T) {
	if got, want := OneLine("\na\r\n\nb\x1b[0m\tc\n"), "a; b [0m c"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The limit is 8 bytes. Each umlaut takes two bytes, and the ellipsis takes three.
func TestShorten(t *testing.T) {
	for in, want := range map[string]string{"": "", "abc": "abc", "äöüä": "äöüä", "äöüäö": "äö…"} {
		if got := Shorten(in, 8); got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}
