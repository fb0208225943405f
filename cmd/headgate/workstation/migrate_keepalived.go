package workstation

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/migrate/fileinput"
	"headgate/migrate/keepalived"
)

type keepalivedFlags struct {
	out      string
	include  bool
	configID string
	members  []string
}

// NewMigrateKeepalived returns `headgate migrate keepalived`.
func NewMigrateKeepalived() *cobra.Command {
	flagValues := &keepalivedFlags{}
	cmd := &cobra.Command{
		Use:   "keepalived FILE",
		Short: "Translate a keepalived.conf into headgate.yaml",
		Long: `keepalived reads a keepalived.conf (- is standard input) and writes the sections gossip and vip of headgate.yaml to standard
output. On standard error it reports every line that has no counterpart, or that means something else, with what to do
instead. It changes nothing on this host, runs no script, and shows no password.

An instance becomes an entry of vip.groups, named after its virtual_router_id (vrrp-51), because that is the same on all hosts;
the instances of a vrrp_sync_group become one entry. Translate the file of each host on that host, because priorities differ.

Exit codes:
  0  translated; read the messages on standard error
  1  there is no VIP in the file, or it cannot be read or written
  3  invalid usage`,
		Example: `  headgate migrate keepalived /etc/keepalived/keepalived.conf
  headgate migrate keepalived /etc/keepalived/keepalived.conf --member 10.0.0.11 --member 10.0.0.12 --out vip.yaml
  ssh edge2 cat /etc/keepalived/keepalived.conf | headgate migrate keepalived - --config-id edge2`,
		Args: cli.RequireArgs("FILE"),
		RunE: flagValues.run,
	}
	flags := cmd.Flags()
	flags.StringVar(&flagValues.out, "out", "", "new `file` to write to, instead of standard output")
	flags.BoolVar(&flagValues.include, "include", false, "read the files that are included, too")
	flags.StringVar(&flagValues.configID,
		"config-id", "", "read the lines marked with this `id` (@id), like keepalived -i (default: the hostname up to its first dot)")
	flags.StringArrayVar(&flagValues.members, "member", nil,
		"`address` of a host in the group, which may be this one; may be given several times (default: the addresses in the file)")
	return cmd
}

func (f *keepalivedFlags) run(cmd *cobra.Command, args []string) error {
	options, err := f.options()
	if err != nil {
		return cli.UsageError(err)
	}
	mainFile, err := fileinput.ReadKeepalived(args[0], cmd.InOrStdin())
	if err != nil {
		return cli.Failed(err)
	}
	result, err := keepalived.Import(mainFile, options)
	// Print the findings even after an error, because they may explain it.
	for _, finding := range result.Findings {
		if _, err := fmt.Fprintln(cmd.ErrOrStderr(), finding); err != nil {
			return cli.Failed(fmt.Errorf("print what was found: %w", err))
		}
	}
	if errors.Is(err, keepalived.ErrNothing) {
		err = fmt.Errorf("%s: %w", args[0], err)
	}
	if err != nil {
		return cli.Failed(err)
	}
	if f.out == "" {
		_, err = cmd.OutOrStdout().Write(result.Text)
	} else {
		err = writeNewFile(f.out, result.Text)
	}
	if err != nil {
		return cli.Failed(fmt.Errorf("write the configuration: %w", err))
	}
	return nil
}

func (f *keepalivedFlags) options() (keepalived.Options, error) {
	options := keepalived.Options{ID: f.configID}
	if options.ID == "" {
		// If the host name is unknown, the ID stays empty, as it does in keepalived.
		name, _ := os.Hostname()
		options.ID, _, _ = strings.Cut(name, ".")
	}
	if f.include {
		options.Include = fileinput.ReadKeepalivedIncludes
	}
	for _, text := range f.members {
		address, err := netip.ParseAddr(text)
		isPlainUnicast := address.IsGlobalUnicast() && address.Zone() == "" && !address.Is4In6()
		if err != nil || !isPlainUnicast {
			return options, fmt.Errorf("--member %s: write a unicast address at which the other hosts reach that host, such as 10.0.0.12", text)
		}
		options.Peers = append(options.Peers, address)
	}
	return options, nil
}

func writeNewFile(name string, text []byte) error {
	const mode = 0o644 // it holds no secret
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(name))
	}
	return nil
}
