package collection

import "slices"

// Index leads from an input to the outputs that were made from it. Nearly all lead to one output, so a
// short sorted slice is a quarter of what a set would take.
type Index[From comparable, To ordered[To]] map[From][]To

// Add records that an output was made from an input.
func (x Index[From, To]) Add(from From, to To) {
	list := x[from]
	if at, known := slices.BinarySearchFunc(list, to, To.Compare); !known {
		x[from] = slices.Insert(list, at, to)
	}
}

// Remove undoes Add.
func (x Index[From, To]) Remove(from From, to To) {
	list := x[from]
	at, known := slices.BinarySearchFunc(list, to, To.Compare)
	switch {
	case !known:
	case len(list) == 1:
		delete(x, from)
	default:
		x[from] = slices.Delete(list, at, at+1)
	}
}

// Each visits the outputs that were made from an input.
func (x Index[From, To]) Each(from From, visit func(To)) {
	for _, to := range x[from] {
		visit(to)
	}
}
