package host

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/cmd/headgate/cli"
	"headgate/config"
)

// When the output goes to the systemd journal, each line must start with its syslog priority: <7> for debug, <6> for info, <4> for a
// warning and <3> for an error. systemd identifies the journal by its device and inode numbers in JOURNAL_STREAM, so a plain file can
// stand in for it.
func TestLinesInTheJournalHaveTheirPriority(t *testing.T) {
	for _, format := range []config.LogFormat{config.Text, config.JSON} {
		journal, err := os.Create(filepath.Join(t.TempDir(), "journal"))
		if err != nil {
			t.Fatal(err)
		}
		defer journal.Close()
		var stat unix.Stat_t
		if err := unix.Stat(journal.Name(), &stat); err != nil {
			t.Fatal(err)
		}
		t.Setenv("JOURNAL_STREAM", "1:1") // inherited from a parent whose output goes elsewhere
		cli.PrintError(journal, "redirected")
		t.Setenv("JOURNAL_STREAM", fmt.Sprintf("%d:%d", stat.Dev, stat.Ino))
		log, _, err := newLogger(config.Log{Level: config.Debug, Format: format}, journal)
		if err != nil {
			t.Fatal(err)
		}
		log.Debug("one")
		log.Info("two level=ERROR") // the text of a message must not change its priority
		log.Warn("three")
		log.Error("four")
		cli.PrintError(journal, "configuration:\nline 3") // prints two lines, and both must get the priority <3>

		text, err := os.ReadFile(journal.Name())
		if err != nil {
			t.Fatal(err)
		}
		var prefixes []string
		for line := range strings.Lines(string(text)) {
			prefixes = append(prefixes, line[:3])
		}
		// The first line starts with "headgate" and has no priority, because JOURNAL_STREAM did not match the file yet.
		if want := []string{"hea", "<7>", "<6>", "<4>", "<3>", "<3>", "<3>"}; !slices.Equal(prefixes, want) {
			t.Errorf("%s: the lines start with %q, want %q", format, prefixes, want)
		}
	}
}
