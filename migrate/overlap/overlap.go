// Package overlap finds the rules that may match the same requests as another, so that a converter need not compare all pairs.
package overlap

import (
	"slices"
	"strings"
)

// Area is a superset of the requests that a rule matches.
type Area struct {
	// Host is an exact hostname, a wildcard such as *.example.com, or "" for all hosts.
	Host string
	// PathPrefix is the text with which all of the paths begin.
	PathPrefix string
}

// Index maps areas to numbers, such as positions in a list. The zero value is empty.
type Index struct {
	byHost map[string]*paths
	// below lists, for each wildcard, the other keys of byHost that it covers.
	below map[string][]*paths
}

// paths holds the numbers of one host.
type paths struct {
	byPrefix map[string][]int
	longer   map[string][]int // by each shorter beginning of their prefix
}

// hostKeys returns the key of a host, and those of all wider wildcards. A wildcard's key is its suffix, which is "" or begins with a dot.
func hostKeys(host string) (key string, wider []string) {
	key = host
	if suffix, isWildcard := strings.CutPrefix(host, "*"); isWildcard {
		key = ""
		if dot := strings.IndexByte(suffix, '.'); dot >= 0 {
			key = suffix[dot:]
		}
	}
	for i := 1; i <= len(key); i++ {
		if i == len(key) || key[i] == '.' {
			wider = append(wider, key[i:])
		}
	}
	return key, wider
}

func (x *Index) Add(a Area, number int) {
	if x.byHost == nil {
		x.byHost, x.below = map[string]*paths{}, map[string][]*paths{}
	}
	key, wider := hostKeys(a.Host)
	p := x.byHost[key]
	if p == nil {
		p = &paths{byPrefix: map[string][]int{}, longer: map[string][]int{}}
		x.byHost[key] = p
		for _, wildcard := range wider {
			x.below[wildcard] = append(x.below[wildcard], p)
		}
	}
	p.byPrefix[a.PathPrefix] = append(p.byPrefix[a.PathPrefix], number)
	for length := range len(a.PathPrefix) {
		p.longer[a.PathPrefix[:length]] = append(p.longer[a.PathPrefix[:length]], number)
	}
}

// Find returns the sorted numbers of the areas that may overlap a. The caller must still compare each of them.
func (x *Index) Find(a Area) (numbers []int) {
	key, wider := hostKeys(a.Host)
	hosts := slices.Clone(x.below[key])
	for _, host := range append(wider, key) {
		if p := x.byHost[host]; p != nil {
			hosts = append(hosts, p)
		}
	}
	for _, p := range hosts {
		numbers = append(numbers, p.longer[a.PathPrefix]...)
		for length := range len(a.PathPrefix) + 1 {
			numbers = append(numbers, p.byPrefix[a.PathPrefix[:length]]...)
		}
	}
	slices.Sort(numbers)
	return slices.Compact(numbers)
}
