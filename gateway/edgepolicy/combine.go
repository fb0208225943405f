package edgepolicy

import (
	"slices"

	"headgate/gateway/claim"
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

// AttachedBy returns a copy of the blocks of a policy whose checks know their owner: the object that has the reference.
func AttachedBy(ref claim.PolicyRef, blocks []Block) []Block {
	blocks = slices.Clone(blocks)
	var owner filter.Owner
	switch ref.By.Kind {
	case "":
		owner = filter.OwnerConfiguration
	case "Gateway":
		owner = filter.OwnerGateway
	case "ListenerSet":
		owner = filter.OwnerListenerSet
	default:
		return blocks
	}
	for i, b := range blocks {
		blocks[i].Filters = make([]filter.Filter, len(b.Filters))
		for k, f := range b.Filters {
			blocks[i].Filters[k] = filter.WithOwner(f, owner)
		}
	}
	return blocks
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
