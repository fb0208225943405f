package host

import (
	"io"
	"regexp"

	"headgate/cmd/headgate/cli"
)

// levelField matches the start of a log line in the text format or the JSON format.
var levelField = regexp.MustCompile(`^(?:time=\S+ level=|\{"time":"[^"]*","level":")([A-Z]+)`)

// priorityWriter gives each log line the priority of its level, so that `journalctl -p warning` finds warnings and errors. slog
// writes one line with each call.
type priorityWriter struct{ journal io.Writer }

func (w priorityWriter) Write(line []byte) (int, error) {
	priority := cli.InfoPriority
	if match := levelField.FindSubmatch(line); match != nil {
		switch string(match[1]) {
		case "ERROR":
			priority = cli.ErrorPriority
		case "WARN":
			priority = cli.WarningPriority
		case "DEBUG":
			priority = cli.DebugPriority
		}
	}
	if _, err := w.journal.Write(append([]byte(priority), line...)); err != nil {
		return 0, err
	}
	return len(line), nil
}
