package edgepolicy

import (
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// Combination is the blocks of the policies of a route, the outermost first.
type Combination []Block

// Add puts the blocks of a policy behind the others. Checks add up; any other block replaces that of its name.
func (c Combination) Add(blocks []Block) Combination {
	for _, b := range blocks {
		if !b.Check {
			c = slices.DeleteFunc(c, func(outer Block) bool { return outer.Name == b.Name })
		}
		c = append(c, b)
	}
	return c
}

// Filters gives one filter of each kind.
func (c Combination) Filters() (list []model.Filter) {
	for _, b := range c {
		for _, f := range b.Filters {
			if merger, is := f.(filter.Merger); is {
				f = merger.Behind(list)
			}
			list = append(slices.DeleteFunc(list, func(outer model.Filter) bool { return outer.Kind() == f.Kind() }), f)
		}
	}
	return slices.Clip(list)
}
