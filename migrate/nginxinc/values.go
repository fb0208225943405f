package nginxinc

import (
	"strconv"
	"strings"
	"time"

	"headgate/internal/lazyregexp"
	"headgate/internal/units"
	"headgate/migrate/framework"
)

func parseReference(defaultNamespace, text string) (inNamespace, name string) {
	if other, name, qualified := strings.Cut(text, "/"); qualified {
		return other, name
	}
	return defaultNamespace, text
}

// timePattern splits "1d2h30" into the days ("1"), the part that time.ParseDuration understands ("2h"), and bare seconds ("30").
var timePattern = lazyregexp.New(`^(?:(\d{1,4})d)?((?:\d{1,9}(?:h|ms|m|s))*)(\d{0,9})$`)

func parseSize(text string) (bytes int64, ok bool) {
	bytes, err := units.ParseNginxSize(strings.TrimSpace(text))
	return bytes, err == nil
}

// A number without a unit means seconds.
func parseTime(text string) (d time.Duration, ok bool) {
	parts := timePattern.FindStringSubmatch(strings.ReplaceAll(text, " ", ""))
	if parts == nil || parts[0] == "" {
		return 0, false
	}
	days, _ := strconv.Atoi(parts[1]) // An empty string gives 0.
	withUnits := parts[2]
	seconds := "0" + parts[3] + "s" // The leading zero keeps the text valid if there are no bare seconds.
	d, err := time.ParseDuration(withUnits + seconds)
	return d + time.Duration(days)*24*time.Hour, err == nil
}

// An invalid value is returned unchanged, so that validation rejects it later.
func sizeText(field framework.Field) string {
	if bytes, ok := parseSize(field.Text()); ok {
		return units.FormatSize(bytes)
	}
	return field.Text()
}

func timeText(field framework.Field) string {
	if d, ok := parseTime(field.Text()); ok {
		return units.FormatDuration(d)
	}
	return field.Text()
}

func balancingAlgorithm(field framework.Field) string {
	switch method := strings.Join(strings.Fields(field.Text()), " "); {
	case method == "round_robin" || method == "least_conn" || method == "random":
		return method
	case strings.Contains(method, "least_time"):
		return "ewma"
	case strings.HasPrefix(method, "random two"):
		return "p2c"
	}
	return ""
}
