package nginxconf

import (
	"regexp"

	"headgate/gateway/redact"
)

// namedText matches a directive with a name and a quoted text, the form of headers and FastCGI parameters. Apart from the log
// format, no other free text gets into the file.
var namedText = regexp.MustCompile(`(?m)^(\s*(\w+) \$?([^\s"$=]+) ")((?:[^"\\\n]|\\.)*)(".*;)$`)

// Redacted returns nginx.conf for display: the values of headers and parameters are hidden, unless they are harmless.
func Redacted(text []byte, hide redact.Hider) []byte {
	return namedText.ReplaceAllFunc(text, func(line []byte) []byte {
		m := namedText.FindStringSubmatch(string(line))
		if harmlessDirective.MatchString(m[2]) {
			return line
		}
		return []byte(m[1] + hide.Value(m[3], m[4]) + m[5])
	})
}

// harmlessDirective matches those of namedText whose text is headgate's own or the format of the log.
var harmlessDirective = regexp.MustCompile(`^(add_header|log_format)$`)
