package annotations

import (
	"errors"
	"fmt"
	"strconv"

	"headgate/gateway/problem"
)

// Number returns the Parse function for an annotation whose value is an integer from low to high. Neither bound may be negative.
// It calls set to store a valid value in the settings S. A sign is always rejected, even in "-0".
func Number[S any](low, high int, set func(*S, int)) func(string, *S) error {
	return func(value string, into *S) error {
		n, err := strconv.ParseUint(value, 10, strconv.IntSize-1)
		switch {
		case errors.Is(err, strconv.ErrRange): // too large: reported as a rangeError below
		case err != nil:
			return fmt.Errorf("%s is not a whole number; write one from %d to %d", problem.Quote(value), low, high)
		case n >= uint64(low) && n <= uint64(high):
			set(into, int(n))
			return nil
		}
		return rangeError{value, "a whole number", strconv.Itoa(low), strconv.Itoa(high), n > uint64(high)}
	}
}

// NumberValues documents the values of Number.
func NumberValues(low, high int) string {
	return fmt.Sprintf("a whole number from %d to %d", low, high)
}
