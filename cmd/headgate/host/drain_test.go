package host

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

func TestDrainOverwritesProgressOnlyIfOutputIsATerminal(t *testing.T) {
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0) // creates a new pseudo-terminal
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = terminal.Close() })

	cmd := &cobra.Command{}
	cmd.SetIn(terminal)
	cmd.SetOut(&strings.Builder{})
	if newDrainProgress(cmd).Overwrite {
		t.Error("`headgate drain > file` writes terminal escape codes into the file")
	}
	cmd.SetIn(strings.NewReader(""))
	cmd.SetOut(terminal)
	if !newDrainProgress(cmd).Overwrite {
		t.Error("`headgate drain < /dev/null` does not overwrite the line in the terminal")
	}
}
