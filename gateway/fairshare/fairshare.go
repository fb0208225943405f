// Package fairshare divides a limited resource, such as the proxy's memory or the number of API watches, among its users ("owners").
//
// It implements max-min fairness. If the capacity suffices, every owner gets its full demand. Otherwise, owners that need no more than
// a fair share get their full demand, and the other owners split the rest equally. So a large owner cannot starve a small owner.
package fairshare

import (
	"math"
	"slices"
)

// Unlimited is the result of ShareLimit if all demands fit.
const Unlimited = math.MaxInt64

// reserveDivisor keeps 1/16 of the capacity out of reach of any single owner, so that a small owner can join without displacing anything.
const reserve = 16

// MaxPerOwner returns the largest amount that a single owner can get.
func Most(room int64) int64 { return room - room/reserve }

// ShareLimit returns the highest limit per owner that keeps the total within the capacity, or Unlimited if all demands fit.
// For example, the demands 90, 1 and 2 with a capacity of 10 give a limit of 7.
func Level(asked []int64, room int64) int64 {
	asked = slices.Clone(asked)
	slices.Sort(asked)
	most := Most(room)
	for i, size := range asked {
		share := room / int64(len(asked)-i)
		if size > min(share, most) {
			return min(share, most)
		}
		room -= size
	}
	return Unlimited
}

// Item is something that an owner wants served, such as an Ingress.
type Item struct {
	Owner string
	// Size is the cost of serving the item normally.
	Size int64
	// ClosedSize is the cost of a placeholder that responds to the item's requests with an error (fails closed). It is at most Size.
	Closed int64
}

// Verdict is the result for an Item.
type Verdict byte

const (
	// Served items work normally, and cost their Size.
	Served Verdict = iota
	// Closed items only respond with an error, and cost their ClosedSize.
	Closed
	// Omitted items are left out completely, and cost nothing.
	Left
)

// Divide returns a verdict for each item, or nil if all items can be served. The items must be sorted from oldest to newest.
//
// If an owner exceeds its share, its newest items are closed. If closing all of them is still too expensive, some are omitted and the
// rest stay closed. None is served then, because it could receive the requests for an omitted item.
func Divide(items []Item, room int64) []Verdict {
	owners := map[string]*owner{}
	for _, i := range items {
		o := owners[i.Owner]
		if o == nil {
			o = &owner{}
			owners[i.Owner] = o
		}
		o.size += i.Size
		o.closed += i.Closed
	}
	asked := make([]int64, 0, len(owners))
	for _, o := range owners {
		asked = append(asked, o.size)
	}
	level := Level(asked, room)
	if level == Unlimited {
		return nil
	}
	// Reserve the cost of closing all items first, if it fits. The remainder pays for serving items.
	for _, o := range owners {
		o.left = level
		if o.closed <= level {
			o.left -= o.closed
		}
	}
	verdicts := make([]Verdict, len(items))
	for n, i := range items {
		verdicts[n] = owners[i.Owner].divide(i, level)
	}
	return verdicts
}

// ownerBudget tracks the demand and the remaining share of one owner.
type owner struct {
	size, closed int64 // sums of Size and ClosedSize over the owner's items
	left         int64 // the part of the share that is neither spent nor reserved
}

// allocate decides the verdict of the owner's next item, and deducts its cost from the remaining share.
func (o *owner) divide(i Item, level int64) Verdict {
	if o.size <= level {
		return Served
	}
	need := i.Size - i.Closed
	fits := Served
	otherwise := Closed
	if o.closed > level {
		need = i.Closed
		fits = Closed
		otherwise = Left
	}
	if need > o.left {
		return otherwise
	}
	o.left -= need
	return fits
}
