package nginxinc

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"headgate/internal/units"
	"headgate/migrate/framework"
)

// list splits a text at commas.
func list(text string) []string { return strings.Fields(strings.ReplaceAll(text, ",", " ")) }

// reference reads "name" or "namespace/name".
func reference(namespace, text string) (inNamespace, name string) {
	if other, name, qualified := strings.Cut(text, "/"); qualified {
		return other, name
	}
	return namespace, text
}

var (
	sizeForm = regexp.MustCompile(`^(\d{1,9})([kmg]?)$`)
	timeForm = regexp.MustCompile(`^(?:(\d{1,4})d)?((?:\d{1,9}(?:h|ms|m|s))*)(\d{0,9})$`)
)

// parseSize reads a size as nginx writes it.
func parseSize(text string) (bytes int64, ok bool) {
	parts := sizeForm.FindStringSubmatch(strings.ToLower(strings.TrimSpace(text)))
	if parts == nil {
		return 0, false
	}
	bytes, _ = strconv.ParseInt(parts[1], 10, 64) // nine digits fit
	return bytes << map[string]int{"k": 10, "m": 20, "g": 30}[parts[2]], true
}

// parseTime reads a time as nginx writes it, where a number alone is in seconds.
func parseTime(text string) (d time.Duration, ok bool) {
	parts := timeForm.FindStringSubmatch(strings.ReplaceAll(text, " ", ""))
	if parts == nil || parts[0] == "" {
		return 0, false
	}
	days, _ := strconv.Atoi(parts[1]) // none is 0
	d, err := time.ParseDuration(parts[2] + "0" + parts[3] + "s")
	return d + time.Duration(days)*24*time.Hour, err == nil
}

// sizeText and timeText leave a wrong value as it is, so that the configuration refuses it.
func sizeText(field framework.Field) string {
	if bytes, ok := parseSize(field.Text()); ok {
		return units.Size(bytes)
	}
	return field.Text()
}

func timeText(field framework.Field) string {
	if d, ok := parseTime(field.Text()); ok {
		return units.Duration(d)
	}
	return field.Text()
}

// algorithm returns "" for a method that headgate has no equivalent of on routes.
func algorithm(field framework.Field) string {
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
