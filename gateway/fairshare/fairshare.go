// Package fairshare divides what there is only so much of: memory of the proxy, places in nginx.conf, watches. As long as there is
// enough for all, everybody gets what they ask for, however much that is. Where there is not, whoever asks for no more than a fair share
// still gets all of it, and the others get the same (max-min fairness): nobody can take anything away from the modest by asking for more.
package fairshare

import (
	"math"
	"slices"
)

// Unlimited is the level where there is enough for all.
const Unlimited = math.MaxInt64

// reserve is the part of the room that nobody gets alone: a sixteenth. Whoever comes later and is modest finds it free, and takes
// nothing from anybody.
const reserve = 16

// Most is how much of the room one gets alone.
func Most(room int64) int64 { return room - room/reserve }

// Level is the most that each may have so that all together get no more than room. It is Unlimited where everybody gets what they ask for.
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

// Item is one thing that somebody asks for.
type Item struct {
	Owner string
	// Size is what it takes.
	Size int64
	// Closed is what it takes when it is not served, but kept closed. It is no more than Size.
	Closed int64
}

// Verdict is what happens to an Item.
type Verdict byte

const (
	// Served is for what gets what it takes.
	Served Verdict = iota
	// Closed is for what is kept closed.
	Closed
	// Left is for what is left out altogether.
	Left
)

// Divide gives each of the items, the oldest first, its verdict; nil where all are served.
//
// Of an owner who asks for more than the fair share, the youngest items are closed. Where not even that is enough, the owner gets nothing served: what would have been
// meant for an item that is left out could reach another one of the owner that was never meant for it.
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

// owner is what somebody asks for in all.
type owner struct {
	size, closed int64
	left         int64 // of the share, when all that is not served yet is closed
}

func (o *owner) divide(i Item, level int64) Verdict {
	if o.size <= level {
		return Served
	}
	need, fits, otherwise := i.Size-i.Closed, Served, Closed
	if o.closed > level {
		need, fits, otherwise = i.Closed, Closed, Left
	}
	if need > o.left {
		return otherwise
	}
	o.left -= need
	return fits
}
