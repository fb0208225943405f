// Package fairshare divides a limited resource among owners: memory of the proxy, profiles in nginx.conf, watches. While there is
// enough, every owner gets what it asks for. Otherwise an owner that asks for at most a fair share gets all of it, and the others
// get equal shares (max-min fairness). Asking for more never takes anything from a small owner.
package fairshare

import (
	"math"
	"slices"
)

// Unlimited is the level if there is enough for all.
const Unlimited = math.MaxInt64

// reserve keeps a sixteenth of the capacity from any single owner, so that a small owner that comes later displaces nobody.
const reserve = 16

// Most returns the most that a single owner can get.
func Most(room int64) int64 { return room - room/reserve }

// Level returns the largest share per owner at which the sum does not exceed room, or Unlimited if all demands fit.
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

// Item is one demand of an owner.
type Item struct {
	Owner string
	// Size is its cost when it is served.
	Size int64
	// Closed is its cost when it only answers with an error. It is at most Size.
	Closed int64
}

// Verdict is the result for an Item.
type Verdict byte

const (
	// Served items get their Size.
	Served Verdict = iota
	// Closed items get their Closed size.
	Closed
	// Left items get nothing.
	Left
)

// Divide gives each of the items, the oldest first, its verdict; nil where all are served.
//
// If an owner asks for more than the fair share, its newest items are closed. If even that does not fit, none of its items is
// served, because requests for an omitted item could otherwise reach another item of that owner.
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

// owner sums the demands of one owner.
type owner struct {
	size, closed int64
	left         int64 // what remains of the share if all items not yet served are closed
}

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
