// Package spelling measures how far apart two words are, for messages that guess what was meant. It does no I/O.
package spelling

// Distance is the least number of edits that turn a into b: to insert, drop or change a byte, or to swap two neighbours (optimal
// string alignment). Its time grows with the product of the lengths: callers bound what outsiders wrote.
func Distance(a, b string) int {
	older := make([]int, len(b)+1)
	last := make([]int, len(b)+1)
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		older, last, row = last, row, older
		row[0] = i + 1
		for j := range len(b) {
			change := last[j]
			if a[i] != b[j] {
				change++
			}
			row[j+1] = min(change, row[j]+1, last[j+1]+1)
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], older[j-1]+1)
			}
		}
	}
	return row[len(b)]
}
