package annotations

import (
	"errors"
	"fmt"
	"strconv"

	"headgate/gateway/problem"
)

// Number makes a parse function for a whole number within low and high, both not below 0. A sign is refused: "-0"
// means nothing that "0" does not.
func Number[S any](low, high int, set func(*S, int)) func(string, *S) error {
	return func(value string, into *S) error {
		n, err := strconv.ParseUint(value, 10, strconv.IntSize-1)
		switch {
		case errors.Is(err, strconv.ErrRange):
		case err != nil:
			return fmt.Errorf("%s is not a whole number; write one from %d to %d", problem.Quote(value), low, high)
		case n >= uint64(low) && n <= uint64(high): //nolint:gosec // not below 0
			set(into, int(n)) //nolint:gosec // at most high
			return nil
		}
		return rangeError{value, "a whole number", strconv.Itoa(low), strconv.Itoa(high), n > uint64(high)} //nolint:gosec // not below 0
	}
}

// NumberValues documents the values of Number.
func NumberValues(low, high int) string {
	return fmt.Sprintf("a whole number from %d to %d", low, high)
}
