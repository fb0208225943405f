package annotations

import (
	"errors"
	"fmt"
	"strconv"

	"headgate/gateway/problem"
	"headgate/internal/units"
)

const (
	kib = 1 << 10
	mib = 1 << 20
	gib = 1 << 30
)

func sizeParser(low, high int64, set func(*Values, int64)) func(string, *Values) error {
	return func(value string, into *Values) error {
		n, err := units.ParseNginxSize(value)
		if errors.Is(err, strconv.ErrSyntax) {
			return fmt.Errorf("%s is not a size; write a whole number of bytes, or one with k, m or g such as \"8m\"", problem.Quote(value))
		}
		tooLarge := err != nil || n > high // The only remaining error is an overflow.
		if tooLarge || n < low {
			return rangeError{value: value, kind: "a size", low: formatSize(low), high: formatSize(high), tooLarge: tooLarge}
		}
		set(into, n)
		return nil
	}
}

func sizeValues(low, high int64) string {
	return fmt.Sprintf("a size in bytes, or with k, m or g, from %s to %s", formatSize(low), formatSize(high))
}

func formatSize(n int64) string {
	for _, unit := range []struct {
		bytes int64
		name  string
	}{{gib, "g"}, {mib, "m"}, {kib, "k"}} {
		if n >= unit.bytes && n%unit.bytes == 0 {
			return strconv.FormatInt(n/unit.bytes, 10) + unit.name
		}
	}
	return strconv.FormatInt(n, 10)
}

func divideRoundingUp(n, unit int64) int64 { return (n + unit - 1) / unit }
