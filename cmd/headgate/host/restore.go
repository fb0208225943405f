package host

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/internal/adminfile"
	"headgate/internal/socket"
	"headgate/ops/backup"
)

type restoreFlags struct {
	options   backup.Options
	addresses []string
	dryRun    bool
	force     bool
}

func newRestore() *cobra.Command {
	f := &restoreFlags{}
	cmd := &cobra.Command{
		Use:   "restore FILE | -",
		Short: "Set up this host from its own backup or another edge host's",
		Long: `restore puts the files of a backup in their places, with their owners and modes. With -, it reads the backup from standard
input. Run it as root, after you have installed the package, and while headgate and headgate-vip are stopped.

restore validates the whole archive before it writes. If one of your files differs from the backup, it writes nothing unless
you give --force. It saves every file that it replaces or removes in an archive beside the configuration.

A backup with another hostname is another edge host's. restore then puts this host's name, addresses and interfaces into the
configuration, and leaves out the other host's API tokens. It prints what it has changed, and what you must still do.

A backup contains code that this host will run. Restore only backups that nobody but root could have changed.

Exit codes:
  0  restored, or shown with --dry-run
  1  not restored; the reason is printed
  3  invalid usage`,
		Example: `  headgate restore --dry-run /root/edge1.tar.gz
  headgate restore /root/edge1.tar.gz
  ssh edge2 headgate backup --out - | ssh edge1 headgate restore -`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.run(cmd, args[0]) },
	}
	flags := cmd.Flags()
	flags.BoolVar(&f.dryRun, "dry-run", false, "validate the backup and show what would change, but write nothing")
	flags.BoolVar(&f.force, "force", false, "replace files that differ from the backup, after saving them")
	flags.BoolVar(&f.options.SameHost, "same-host", false, "treat the backup as this host's own, even if it has another hostname")
	flags.StringVar(&f.options.Name, "name", "", "`name` of this host in the group (default the hostname)")
	flags.StringSliceVar(&f.addresses, "address", nil, "`addresses` that replace those of the old host (default: from the same subnet)")
	flags.StringVar(&f.options.Interface, "interface", "", "`interface` for the VIPs (default: the one in the same subnet)")
	cmd.MarkFlagsMutuallyExclusive("same-host", "name")
	return cmd
}

func (f *restoreFlags) run(cmd *cobra.Command, source string) error {
	for _, text := range f.addresses {
		address, err := netip.ParseAddr(text)
		if err != nil {
			return cli.UsageError(fmt.Errorf("--address %q is not an IP address: write one such as 192.0.2.11", text))
		}
		f.options.Addresses = append(f.options.Addresses, address)
	}
	archive, err := readBackup(cmd, source)
	if err != nil {
		return cli.Failed(fmt.Errorf("nothing was restored: %w", err))
	}
	host, err := backup.ThisHost()
	if err != nil {
		return cli.Failed(err)
	}
	plan, err := host.Plan(archive, f.options)
	if err == nil && !f.dryRun {
		err = errors.Join(requireStopped(plan.Config), f.requireForceForConflicts(plan))
	}
	if err != nil {
		return cli.Failed(fmt.Errorf("nothing was restored:\n%w", err))
	}
	report := describeRestore(archive, plan)
	if f.dryRun {
		report += "\nThis was a dry run: nothing was written.\n"
		if err := f.requireForceForConflicts(plan); err != nil {
			report += fmt.Sprintf("Note that %v\n", err)
		}
	} else {
		savedArchive, err := plan.Apply(time.Now())
		if savedArchive != "" {
			report += fmt.Sprintf("\nThe files that were replaced or removed are saved in %s.\n", savedArchive)
		}
		if err != nil && savedArchive != "" {
			err = fmt.Errorf("%w; the earlier files are saved in %s", err, savedArchive)
		}
		if err != nil {
			return cli.Failed(err)
		}
		report += "\nRestored. Next:\n  1. check this host: headgate doctor\n" +
			"  2. start it: systemctl enable --now headgate && headgate status --wait\n"
	}
	_, err = io.WriteString(cmd.OutOrStdout(), report)
	return cli.Failed(err)
}

// readBackup refuses a file that anyone but root could have changed, because the archive contains plugins and nginx directives that this
// host will execute.
func readBackup(cmd *cobra.Command, source string) (*backup.Archive, error) {
	in := cmd.InOrStdin()
	if source == "-" {
		source = "standard input"
	} else {
		content, err := adminfile.Read(source, backup.MaxBytes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", source, err)
		}
		in = bytes.NewReader(content)
	}
	archive, err := backup.Read(in)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	return archive, nil
}

// requireStopped returns an error if the daemon or the VIP process is running, because it would overwrite the restored state.
func requireStopped(c config.Config) error {
	for _, lock := range []string{admin.LockPath(c.RuntimeDir), vipclient.PathsOf(c).Lock} {
		if socket.LockHolderPID(lock) != "" {
			return errors.New("headgate is running and would overwrite the state: run 'systemctl stop headgate headgate-vip' first")
		}
	}
	return nil
}

func (f *restoreFlags) requireForceForConflicts(plan *backup.Plan) error {
	if f.force || len(plan.Conflicts) == 0 {
		return nil
	}
	return fmt.Errorf("these files differ from the backup; give --force to save and replace them:\n  %s",
		strings.Join(plan.Conflicts, "\n  "))
}

func describeRestore(archive *backup.Archive, plan *backup.Plan) string {
	var b strings.Builder
	created := archive.Created.UTC().Format(time.RFC3339)
	fmt.Fprintf(&b, "Backup of %s, made on %s by headgate %s.\n", archive.Member, created, archive.Version)
	if plan.FromPartner {
		fmt.Fprintf(&b, "This host is %s, so the backup is treated as another edge host's.\n", plan.Member)
	} else {
		fmt.Fprintf(&b, "This host takes the place of %s. If that was another machine, it must stay off.\n", archive.Member)
	}
	var steps []string
	for _, step := range plan.Steps {
		// The daemon's user chooses the names of state files, so the names may contain control characters. Escape them before they reach root's
		// terminal.
		quoted := fmt.Sprintf("%q", step.Entry.Path)
		steps = append(steps, fmt.Sprintf("%-7s %s", step.Action, quoted[1:len(quoted)-1]))
	}
	if len(steps) == 0 {
		steps = []string{"all files are as in the backup"}
	}
	section := func(title string, lines []string) {
		if len(lines) > 0 {
			fmt.Fprintf(&b, "\n%s:\n  %s\n", title, strings.Join(lines, "\n  "))
		}
	}
	section("Files", steps)
	section("Changes to the configuration", plan.Changes)
	section("To do", plan.Todo)
	return b.String()
}
