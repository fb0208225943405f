// Package units parses and formats sizes and durations, such as "32MiB" and "30s", for the configuration file and for policies.
package units

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

type sizeUnit struct {
	suffix string
	bytes  int64
}

// sizeUnits lists the units from largest to smallest. "B" must be last, because the other suffixes also end in "B".
func sizeUnits() []sizeUnit {
	return []sizeUnit{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"B", 1}}
}

// ParseSize parses "512KiB", "32MiB", "2GiB", "100B" or "0". It accepts only whole numbers with binary units.
// Short forms would be ambiguous: "1m" is 1,048,576 bytes in nginx, but "1M" is 1,000,000 bytes in Kubernetes.
func ParseSize(text string) (int64, error) {
	if text == "0" {
		return 0, nil
	}
	for _, u := range sizeUnits() {
		digits, found := strings.CutSuffix(text, u.suffix)
		if !found {
			continue
		}
		n, err := strconv.ParseUint(digits, 10, 63) // 63 bits always fit into an int64.
		if err != nil || int64(n) > math.MaxInt64/u.bytes {
			break
		}
		return int64(n) * u.bytes, nil
	}
	return 0, fmt.Errorf("%.80q is not a size: write a whole number and KiB, MiB or GiB, such as 32MiB", text)
}

// ParseNginxSize parses a size in nginx's format: bytes, or a number with k, m or g in either case.
// Its errors match strconv.ErrSyntax or strconv.ErrRange.
func ParseNginxSize(text string) (int64, error) {
	unit := int64(1)
	if last := len(text) - 1; last >= 0 {
		if power := strings.IndexByte("kKmMgG", text[last]); power >= 0 {
			text, unit = text[:last], 1<<(10*(power/2+1))
		}
	}
	n, err := strconv.ParseUint(text, 10, 63) // 63 bits always fit into an int64.
	if err != nil {
		return 0, err
	}
	if int64(n) > math.MaxInt64/unit {
		return 0, strconv.ErrRange
	}
	return int64(n) * unit, nil
}

// FormatCount returns "1 route" or "2 routes". The plural of the noun must end in a plain "s".
func FormatCount(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// FormatSize formats a size in the largest unit that gives a whole number.
func FormatSize(bytes int64) string {
	for _, u := range sizeUnits() {
		if bytes != 0 && bytes%u.bytes == 0 {
			return strconv.FormatInt(bytes/u.bytes, 10) + u.suffix
		}
	}
	return "0"
}

const day = 24 * time.Hour

// ParseDuration parses "500ms", "1h30m", or a whole number of days such as "7d". It rejects a leading + or -.
func ParseDuration(text string) (time.Duration, error) {
	if digits, inDays := strings.CutSuffix(text, "d"); inDays {
		if days, err := strconv.ParseUint(digits, 10, 16); err == nil { // 16 bits of days cannot overflow a Duration.
			return time.Duration(days) * day, nil
		}
	} else if d, err := time.ParseDuration(text); err == nil && text[0] != '-' && text[0] != '+' {
		return d, nil
	}
	return 0, fmt.Errorf("%.80q is not a time: write a number and ms, s, m, h or d, such as 30s", text)
}

// FormatDuration formats a duration in the largest unit that gives a whole number: "24h" instead of "24h0m0s".
func FormatDuration(d time.Duration) string {
	for _, unit := range []struct {
		length time.Duration
		name   string
	}{{time.Hour, "h"}, {time.Minute, "m"}, {time.Second, "s"}} {
		if d >= unit.length && d%unit.length == 0 {
			return strconv.FormatInt(int64(d/unit.length), 10) + unit.name
		}
	}
	return d.String()
}
