// Package units reads and writes sizes and times as the configuration and policies have them. It does no I/O.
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

// sizeUnits are tried in this order: "B" is the end of the others.
func sizeUnits() []sizeUnit {
	return []sizeUnit{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"B", 1}}
}

// ParseSize reads "512KiB", "32MiB", "2GiB", "100B" or "0". Only whole numbers and binary units are read, so that "1m" of nginx and "1M"
// of Kubernetes, which differ, are not guessed at.
func ParseSize(text string) (int64, error) {
	if text == "0" {
		return 0, nil
	}
	for _, u := range sizeUnits() {
		digits, found := strings.CutSuffix(text, u.suffix)
		if !found {
			continue
		}
		n, err := strconv.ParseUint(digits, 10, 63)
		if err != nil || int64(n) > math.MaxInt64/u.bytes {
			break
		}
		return int64(n) * u.bytes, nil
	}
	return 0, fmt.Errorf("%.80q is not a size: write a whole number and KiB, MiB or GiB, such as 32MiB", text)
}

// Size writes bytes in the largest unit that divides them.
func Size(bytes int64) string {
	for _, u := range sizeUnits() {
		if bytes != 0 && bytes%u.bytes == 0 {
			return strconv.FormatInt(bytes/u.bytes, 10) + u.suffix
		}
	}
	return "0"
}

const day = 24 * time.Hour

// ParseDuration reads "500ms", "1h30m" or a whole number of days, "7d". A sign is refused.
func ParseDuration(text string) (time.Duration, error) {
	if digits, inDays := strings.CutSuffix(text, "d"); inDays {
		if days, err := strconv.ParseUint(digits, 10, 16); err == nil {
			return time.Duration(days) * day, nil
		}
	} else if d, err := time.ParseDuration(text); err == nil && text[0] != '-' && text[0] != '+' {
		return d, nil
	}
	return 0, fmt.Errorf("%.80q is not a time: write a number and ms, s, m, h or d, such as 30s", text)
}

// Duration writes a time as people do: "24h", not "24h0m0s".
func Duration(d time.Duration) string {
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
