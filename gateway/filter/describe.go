package filter

import (
	"strconv"
	"strings"

	"headgate/gateway/redact"
)

// Describer says what a pushed value sets, for headgate diff and the dashboard.
type Describer interface {
	// Describe is called on a value that was redacted and read back: hidden texts are digests, and fields that are not pushed are zero.
	Describe() Settings
}

// Setting is named after the annotation, the field of a Kubernetes object or the configuration key that sets it. Annotations of
// an Ingress stand without their prefix.
type Setting struct {
	// Value may hold digests of secrets: people get redact.WithoutDigests of it.
	Name, Value string
	// Default marks the value that holds where nobody sets one.
	Default bool
	// Secret marks a Value that is only to be compared, not shown: the hash of a key.
	Secret bool
}

// Settings collects a description.
type Settings []Setting

// Add appends a setting; unset is its value where nobody sets one.
func (s Settings) Add(name, value, unset string) Settings {
	return append(s, Setting{Name: name, Value: value, Default: value == unset})
}

// Derived appends what nobody sets, and what is worth reporting only when it changes.
func (s Settings) Derived(name, value string) Settings {
	return append(s, Setting{Name: name, Value: value, Default: true})
}

// HashPrefix begins what stands in the place of a key.
const HashPrefix = "sha256:"

// Secret appends a setting whose value stays hidden. Unless it begins with HashPrefix, it is not even compared.
func (s Settings) Secret(name, hash string) Settings {
	if hash != "" && !strings.HasPrefix(hash, HashPrefix) {
		hash = redact.Mark
	}
	return append(s, Setting{Name: name, Value: hash, Default: true, Secret: true})
}

// Either gives one of two words for a boolean.
func Either(value bool, yes, no string) string { //nolint:revive // flag-parameter: a value
	if value {
		return yes
	}
	return no
}

// OnOff writes a boolean as nginx does.
func OnOff(value bool) string { return Either(value, "on", "off") }

// Number writes a number, or unset for 0.
func Number[T ~int | ~int64 | ~uint16](n T, unset string) string {
	return Either(n == 0, unset, strconv.FormatInt(int64(n), 10))
}

// Milliseconds writes a time as annotations take it.
func Milliseconds(ms int64) string {
	if ms%1000 == 0 {
		return strconv.FormatInt(ms/1000, 10) + "s"
	}
	return strconv.FormatInt(ms, 10) + "ms"
}
