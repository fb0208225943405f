// Package filtertest holds the checks that the tests of all filters and annotations share.
package filtertest

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

// These regular expressions are building blocks for "grammars". A grammar describes every value that an annotation may accept.
// It is written independently of the parser, so a parser that accepts anything else has a validation bug.
const (
	Boolean = `1|t|T|TRUE|true|True|0|f|F|FALSE|false|False`
	Flag    = `on|off`
	// Match is a value or pattern to match against: one line without control characters.
	Match  = `\n*[^\x00-\x1f\x7f]+\n*`
	Number = `[0-9]+`
	Size   = `[0-9]+[kKmMgG]?`
	Time   = `[0-9]+|([0-9]*\.?[0-9]*(ns|us|µs|μs|ms|s|m|h))+`
	// Name is a DNS name, with an optional leading dot.
	Name = `\.?([A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?\.)*[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?`
	// Token is an HTTP token without "$" and "|", such as the name of a cookie.
	Token = "[A-Za-z0-9!#%&'*+\\-.^_`~]{1,128}"
	// Target is the path and query of a URL, in printable ASCII without spaces and "#".
	Target = `/[!-"$-~]*`
	// network is an IP address or a CIDR range. \pZ matches Unicode spaces.
	network  = `[\s\pZ]*[0-9A-Fa-f.:]+(/[0-9]+)?[\s\pZ]*`
	Networks = network + `(,` + network + `)*`
	// WithVariables is printable ASCII in which "$" may only begin one of the listed nginx variables.
	WithVariables = `([ -#%-~]|\$(host|remote_user|request_uri|http_\w+))*`
	Space         = `[\s\pZ]*`
	Word          = Space + `[!-~]+` + Space
	// Ref names a Kubernetes object, as "name" or "namespace/name".
	Ref      = Space + `([a-z0-9.-]+/)?[a-z0-9.-]+` + Space
	Anything = `(?s).+` // for values that a separate fuzz test covers
)

// AllowSurroundingSpace allows space around a value, which YAML's block styles leave there.
func AllowSurroundingSpace(grammar string) string { return `[\s\pZ]*(` + grammar + `)[\s\pZ]*` }

// HostileValues returns malformed and malicious annotation values. Each %s is a placeholder for a valid example value.
func HostileValues() []string {
	const large = 64 << 10
	return []string{
		"", " ", "\x00", "%s\x00", "\x00%s", "%s\n", "\n%s", "%s\r\nX: y", "%s ", " %s", "%s\t", "%s;", "%s}", "%s; } server {",
		"}", ";", "{", `"`, `'`, `\`, "#", "%s#",
		"$var", "${var}", "$host", "%s$host", "$(id)", "`id`", "%s%00", "%s,%s", "%s %s", "%s\u00a0", "%s\u2028", "\ufeff%s",
		"%s\u202e", "\xff", "%s\xff\xfe",
		"-0", "+0", "-1", "+1", "1e9", "1E9", "1e-9", "0x10", "0b1", "0o7", "1_000", "NaN", "nan", "Inf", "-Inf", "infinity", ".5", "5.",
		"1.5", "1,5", "½", "²",
		"٣", "１２", "१", "𝟙", "9223372036854775807", "9223372036854775808", "18446744073709551616", strings.Repeat("9", 400),
		strings.Repeat("0", large),
		"-0s", "+5s", "-1ms", "1d", "1w", "1h1h", "1e3s", "NaNs", "9223372036854775807h", "1 s", "s", ".s", "k", "-1k", "1kk", "1kb", "1T",
		"9223372036854775807g",
		"%", "0%", "-5%", "+5%", "101%", "20%%", "NaN%", "5 %",
		strings.Repeat("%s ", 2000), strings.Repeat("x", large), strings.Repeat("$host", large/5), strings.Repeat("/", large),
		strings.Repeat("500 ", large/4), strings.Repeat("200-", 1000), strings.Repeat("A:", large/2), strings.Repeat("a.", large/2),
		// YAML keywords, paths, hostnames, and letters that become ASCII when their case changes, such as the Kelvin sign.
		"true\n", "TRUE ", "yes", "On", "OFF", "null", "~", "[]",
		"../../etc/passwd", "/../..", "a/b/c", "a/../b", "*", "*.*", "a..b", "[::1]", "127.0.0.1", "localhost:80", "a_b", "-a", "a-", "ſ",
		"K", "cooKie", "\u212a",
	}
}

// Hostile tests the parser of one annotation with HostileValues. example is a valid value, which replaces each %s. parse stores an accepted
// value in the filter's settings, of type V.
//
// Every accepted value must match the grammar. A rejected value must leave the settings unchanged, and give a short, printable error.
func Hostile[V any](t *testing.T, name, example, grammar string, parse func(string, *V) error) {
	t.Helper()
	grammarPattern := regexp.MustCompile(`^(?:` + grammar + `)$`)
	if !grammarPattern.MatchString(example) {
		t.Errorf("%s: its example %q is not in the grammar %q", name, example, grammar)
		return
	}
	for _, template := range HostileValues() {
		value := strings.ReplaceAll(template, "%s", example)
		var settings, unchanged V
		switch err := parse(value, &settings); {
		case err == nil && !grammarPattern.MatchString(value):
			t.Errorf("%s takes %.60q, which is not in its grammar", name, value)
		case err == nil:
		case len(err.Error()) > 1000 || !printable(err.Error()):
			t.Errorf("%s: %.60q: the message cannot be shown: %.200q", name, value, err)
		case !reflect.DeepEqual(settings, unchanged):
			t.Errorf("%s: %.60q is refused and changes the values: %+v", name, value, settings)
		}
	}
}

// ExpectPushedJSON compares the JSON that a filter sends to nginx with the expected text. That format must stay stable,
// because workers of the previous release read it during an upgrade, and it is stored on disk.
func ExpectPushedJSON(t *testing.T, got []byte, want string) {
	t.Helper()
	if string(got) != want {
		t.Errorf("the proxy gets\n%s, want\n%s", got, want)
	}
}

func printable(s string) bool {
	return utf8.ValidString(s) && strings.IndexFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) < 0
}
