package cli

import (
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/internal/textfile"
)

// A line that starts with one of these prefixes gets that priority in systemd's journal, which removes the prefix (sd-daemon(3)).
const (
	ErrorPriority   = "<3>"
	WarningPriority = "<4>"
	InfoPriority    = "<6>"
	DebugPriority   = "<7>"
)

// IsJournal reports whether w is connected to systemd's journal. JOURNAL_STREAM alone does not prove it, because a child process
// inherits the variable even if its output is redirected (systemd.exec(5)).
func IsJournal(w io.Writer) bool {
	file, ok := w.(*os.File)
	var stat unix.Stat_t
	if !ok || unix.Fstat(int(file.Fd()), &stat) != nil {
		return false
	}
	return os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

// PrintError prints the error that ends a command. In the journal, each of its lines has the priority of an error.
func PrintError(w io.Writer, text string) {
	for line := range strings.SplitSeq("headgate: "+text, "\n") {
		// An error may quote a file name or an object. Tabs stay, because cobra indents its suggestions with them.
		columns := strings.Split(line, "\t")
		for i, column := range columns {
			columns[i] = textfile.Printable(column, ' ')
		}
		line = strings.Join(columns, "\t")
		if IsJournal(w) {
			line = ErrorPriority + line
		}
		_, _ = io.WriteString(w, line+"\n") // there is nowhere to report this error
	}
}
