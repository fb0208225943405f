package overlap

import (
	"slices"
	"strings"
	"testing"
)

func TestFindReturnsExactlyTheAreasThatOverlap(t *testing.T) {
	var areas []Area
	var index Index
	for _, host := range []string{"", "*.test", "*.a.test", "a.test", "b.a.test", "ba.test", "other.example", "test"} {
		for _, path := range []string{"", "/", "/a", "/a/", "/ab", "/b"} {
			index.Add(Area{host, path}, len(areas))
			areas = append(areas, Area{host, path})
		}
	}
	covers := func(wider, host string) bool {
		return wider == "" || wider == host || wider[0] == '*' && strings.HasSuffix(host, wider[1:])
	}
	for _, a := range areas {
		var want []int
		for i, b := range areas {
			pathsOverlap := strings.HasPrefix(a.PathPrefix, b.PathPrefix) || strings.HasPrefix(b.PathPrefix, a.PathPrefix)
			if pathsOverlap && (covers(a.Host, b.Host) || covers(b.Host, a.Host)) {
				want = append(want, i)
			}
		}
		if got := index.Find(a); !slices.Equal(got, want) {
			t.Errorf("%v: got %v, want %v", a, got, want)
		}
	}
}

func TestAWildcardInsideALabelFindsItsHosts(t *testing.T) {
	var index Index
	index.Add(Area{Host: "my-shop.test"}, 7)
	if got := index.Find(Area{Host: "*shop.test"}); !slices.Equal(got, []int{7}) {
		t.Errorf("got %v", got)
	}
}
