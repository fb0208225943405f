package cli

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"

	"golang.org/x/sys/unix"
)

// A line that starts with one of these prefixes gets that priority in systemd's journal, which removes the prefix (sd-daemon(3)).
const (
	errorPriority   = "<3>"
	warningPriority = "<4>"
	infoPriority    = "<6>"
	debugPriority   = "<7>"
)

// isJournal reports whether w is connected to systemd's journal. JOURNAL_STREAM alone does not prove it, because a child process
// inherits the variable even if its output is redirected (systemd.exec(5)).
func isJournal(w io.Writer) bool {
	file, ok := w.(*os.File)
	var stat unix.Stat_t
	if !ok || unix.Fstat(int(file.Fd()), &stat) != nil {
		return false
	}
	return os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

// levelField matches the start of a log line in the text format or the JSON format.
var levelField = regexp.MustCompile(`^(?:time=\S+ level=|\{"time":"[^"]*","level":")([A-Z]+)`)

// priorityWriter gives each log line the priority of its level, so that `journalctl -p warning` finds warnings and errors. slog
// writes one line with each call.
type priorityWriter struct{ journal io.Writer }

func (w priorityWriter) Write(line []byte) (int, error) {
	priority := infoPriority
	if match := levelField.FindSubmatch(line); match != nil {
		switch string(match[1]) {
		case "ERROR":
			priority = errorPriority
		case "WARN":
			priority = warningPriority
		case "DEBUG":
			priority = debugPriority
		}
	}
	if _, err := w.journal.Write(append([]byte(priority), line...)); err != nil {
		return 0, err
	}
	return len(line), nil
}

// printError prints the error that ends a command. In the journal, each of its lines has the priority of an error.
func printError(w io.Writer, text string) {
	for line := range bytes.Lines([]byte("headgate: " + text + "\n")) {
		if isJournal(w) {
			line = append([]byte(errorPriority), line...)
		}
		_, _ = w.Write(line) // there is nowhere to report this error
	}
}
