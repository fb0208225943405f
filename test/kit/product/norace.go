//go:build !race

package product

// race reports whether the tests were built with the race detector.
const race = false
