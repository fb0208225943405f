package ordered

import (
	"slices"
	"testing"
)

func TestTheFirstValueOfAKeyStays(t *testing.T) {
	var s Set[string, int]
	for i, key := range []string{"b", "a", "b", "c"} {
		s.Add(key, i)
	}
	if got := s.Values(); !slices.Equal(got, []int{0, 1, 3}) || !s.Has("a") || s.Has("d") {
		t.Errorf("got %+v", s)
	}
}
