package model

import (
	"maps"
	"slices"
	"strings"
)

// ForeignHosts says which hostnames one EdgePolicy withholds from a route's namespace. A key is a name, a wildcard for any number of
// labels, or "*". The most specific key decides, and false marks a name below a withheld wildcard that the namespace does own.
type ForeignHosts map[string]bool

func (f ForeignHosts) String() string {
	var withheld, owned []string
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if f[name] {
			withheld = append(withheld, name)
		} else {
			owned = append(owned, name)
		}
	}
	text := strings.Join(withheld, ", ")
	if owned != nil {
		text += " except " + strings.Join(owned, ", ")
	}
	return text
}
