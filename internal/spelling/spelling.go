// Package spelling computes the edit distance between two words, for "did you mean" suggestions.
package spelling

import "slices"

// Distance returns the minimum number of edits that turn a into b. An edit inserts, deletes or replaces a byte, or swaps two adjacent
// bytes (optimal string alignment). It takes O(len(a) * len(b)), so callers must limit the length of untrusted input.
func Distance(a, b string) int { return DistanceUpTo(a, b, max(len(a), len(b))) }

// DistanceUpTo is like Distance, but gives up early, and returns limit+1, if the distance exceeds the limit.
func DistanceUpTo(a, b string, limit int) int {
	if max(len(a)-len(b), len(b)-len(a)) > limit {
		return limit + 1
	}
	// Cell j in row i of the distance matrix is the distance between a[:i] and b[:j]. Only the last three rows are needed.
	width := len(b) + 1
	cells := make([]int, 3*width)
	twoRowsBack, previousRow, row := cells[:width], cells[width:2*width], cells[2*width:]
	for j := range row { // row 0: turning "" into b[:j] takes j insertions
		row[j] = j
	}
	for i := range len(a) {
		twoRowsBack, previousRow, row = previousRow, row, twoRowsBack
		row[0] = i + 1 // this is row i+1: turning a[:i+1] into "" takes i+1 deletions
		for j := range len(b) {
			replaceCost := previousRow[j]
			if a[i] != b[j] {
				replaceCost++
			}
			row[j+1] = min(replaceCost, row[j]+1, previousRow[j+1]+1)
			bothHaveTwoBytes := i > 0 && j > 0
			if bothHaveTwoBytes && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], twoRowsBack[j-1]+1)
			}
		}
		if slices.Min(row) > limit { // No later row has a smaller minimum.
			break
		}
	}
	return min(row[len(b)], limit+1)
}
