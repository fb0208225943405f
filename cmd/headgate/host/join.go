package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"headgate/api/vipclient"
	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/group/gossip"
	"headgate/internal/account"
	"headgate/internal/shell"
	"headgate/ops/setup"
)

type joinFlags struct {
	setupFlags
	show bool
}

func newJoin() *cobra.Command {
	f := &joinFlags{}
	cmd := &cobra.Command{
		Use:   "join [STRING | -]",
		Short: "Add this host to a group, with the string that init printed",
		Long: `join reads the string that 'headgate init' printed on the first host. It contains the name of the group, its edge hosts,
the VIPs or publish.hosts, and its SECRET. Whoever has the string can take the VIPs: treat it as a password. With -, join
reads it from standard input, so that it does not appear in the list of processes or in the shell's history.

join writes the same files as init. The string does not contain the settings that differ between hosts, so pass
--interface and a source of objects: --kubeconfig, --api-server with --token-file and --ca, --manifests, or
--standalone. In a terminal, join prompts for them. The string does contain the group's BGP routers, but not their
passwords. On a host in another subnet, override them with --bgp-peer. If you passed --acme-email to init, pass it
to join, too.

--force prints each setting that it removes. A host that stays in its group keeps its address pools, and also the control
plane's VIP unless the string has one. A host that moves to another group drops them.

--show prints the string on a host that is already set up.

Exit codes:
  0  written, or shown
  1  not written; the reason is printed
  3  invalid usage, or an invalid string or answer`,
		Example: `  ssh edge1 headgate join --show | ssh edge2 headgate join - --kubeconfig /etc/headgate/kubeconfig
  headgate join headgate-join-1.… --interface eth0 --kubeconfig /root/headgate.kubeconfig`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if f.show {
				return f.showJoinString(cmd, args)
			}
			return f.run(cmd, args)
		},
	}
	f.addTo(cmd)
	cmd.Flags().BoolVar(&f.show, "show", false, "print the string for the next host, with the secret, and write nothing")
	return cmd
}

const maxJoinStringBytes = 64 << 10

func readJoinString(cmd *cobra.Command, args []string) (string, error) {
	switch {
	case len(args) == 0:
		return "", errors.New("pass the string that 'headgate init' printed on another host, or - to read it from standard input")
	case args[0] != "-":
		return args[0], nil
	}
	text, err := io.ReadAll(io.LimitReader(cmd.InOrStdin(), maxJoinStringBytes))
	if err != nil {
		return "", fmt.Errorf("read the string from standard input: %w", err)
	}
	// The user may have pasted the whole command that init has printed.
	return strings.TrimPrefix(strings.TrimSpace(string(text)), "headgate join "), nil
}

func (f *joinFlags) run(cmd *cobra.Command, args []string) error {
	if err := f.validate(); err != nil {
		return cli.UsageError(err)
	}
	text, err := readJoinString(cmd, args)
	if err != nil {
		return cli.UsageError(err)
	}
	invitation, err := setup.ParseJoin(text)
	if err != nil {
		return cli.UsageError(err)
	}
	if err := f.readPrevious(); err != nil {
		return cli.Failed(err)
	}
	invitation.BGP, err = f.routers.ApplyTo(invitation.BGP)
	if err != nil {
		return cli.UsageError(err)
	}
	vips := config.VIP{Addresses: invitation.Addresses, Groups: invitation.VIPGroups}
	allVIPs := setup.WithControlPlane(vips, invitation.ControlPlane)
	interfaceHints := setup.InterfaceHints(allVIPs, invitation.BGP)
	// Prompt for missing values, unless standard input has already been used for the join string.
	if args[0] != "-" && setup.IsTerminal(cmd.InOrStdin()) {
		terminal := setup.NewTerminal(cmd.InOrStdin(), cmd.ErrOrStderr())
		// A load balancer for the API servers may be set up before the cluster exists, so there may be no kubeconfig yet.
		if invitation.ControlPlane == nil {
			err = f.promptForKubeconfig(cmd.Context(), terminal)
		}
		if err == nil {
			err = f.promptForInterface(cmd.Context(), terminal, interfaceHints)
		}
		if err != nil {
			return cli.Failed(err)
		}
	}
	c, kubeconfig, err := f.buildConfig(cmd.Context(), invitation, interfaceHints)
	if err != nil {
		return cli.UsageError(err)
	}
	if err := setup.InstallSecret(c.Gossip.KeyFile, invitation.Secret, f.overwritePolicy()); err != nil {
		return cli.Failed(err)
	}
	if err := f.writeFiles(cmd.ErrOrStderr(), c, kubeconfig); err != nil {
		return cli.Failed(err)
	}
	if err := f.printNextSteps(cmd, c, invitation); err != nil {
		return err
	}
	if !f.start {
		return nil
	}
	return startUnits(cmd)
}

func joinedVIPs(invitation setup.Join) []string {
	vips := slices.Clone(invitation.Addresses)
	for _, g := range invitation.VIPGroups {
		vips = append(vips, g.Addresses...)
	}
	if invitation.ControlPlane != nil {
		vips = append(vips, invitation.ControlPlane.Address)
	}
	return vips
}

func (f *joinFlags) buildConfig(
	ctx context.Context, invitation setup.Join, interfaceHints []string,
) (c config.Config, kubeconfig []byte, err error) {
	if err := f.detectNetwork(ctx, interfaceHints, invitation.Peers); err != nil {
		return c, nil, err
	}
	f.previous = f.previous.ForJoin(invitation, f.address)
	answers := setup.Answers{Interface: f.iface, OwnAddress: f.address, ACMEEmail: f.acmeEmail, Published: f.published, Previous: f.previous}
	answers.Kubeconfig, kubeconfig, err = f.prepareKubeconfig()
	if err != nil {
		return c, nil, err
	}
	answers.Standalone = f.standalone
	answers.Manifests, err = f.manifestDirs()
	if err != nil {
		return c, nil, err
	}
	answers.KeyFile, err = f.pathInConfigDir("gossip.key")
	if err != nil {
		return c, nil, err
	}
	c, err = answers.BuildJoinConfig(invitation)
	return c, kubeconfig, err
}

func (f *joinFlags) printNextSteps(cmd *cobra.Command, c config.Config, invitation setup.Join) error {
	var b strings.Builder
	fmt.Fprintf(&b, "\nThis host is set up for the group %s, with %s.\n", c.Gossip.Cluster,
		cmp.Or(strings.Join(joinedVIPs(invitation), ", "), "no VIP"))
	var steps []string
	if !f.start {
		steps = append(steps, "check this host: headgate doctor --config "+shell.Quote(f.configFile),
			"start it: systemctl enable --now headgate && systemctl restart headgate-vip")
	}
	if !slices.Contains(invitation.Peers, f.address) {
		steps = append(steps, "add "+f.address+" to gossip.members on the other hosts, so that they can find this host, "+
			"and restart headgate-vip there")
	}
	for i, step := range steps {
		if i == 0 {
			b.WriteString("Next:\n")
		}
		fmt.Fprintf(&b, "  %d. %s\n", i+1, step)
	}
	if _, err := io.WriteString(cmd.ErrOrStderr(), b.String()); err != nil {
		return cli.Failed(fmt.Errorf("print: %w", err))
	}
	return nil
}

func (f *joinFlags) showJoinString(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return cli.UsageError(errors.New("--show prints the join string, and takes no argument"))
	}
	c, err := config.Load(f.configFile, nil, config.SourceOptional)
	if err != nil {
		return cli.UsageError(fmt.Errorf("configuration:\n%w", err))
	}
	if !c.InGroup() {
		return cli.UsageError(fmt.Errorf("%s has no hosts in gossip.members, or no key, so there is no group to join", f.configFile))
	}
	secret, err := secretInUse(cmd, c)
	if err != nil {
		return cli.Failed(err)
	}
	invitation := setup.JoinFromConfig(c, secret)
	if _, err := fmt.Fprintln(cmd.OutOrStdout(), invitation.Reveal()); err != nil {
		return cli.Failed(fmt.Errorf("print: %w", err))
	}
	if setup.IsTerminal(cmd.InOrStdin()) {
		_, _ = fmt.Fprint(cmd.ErrOrStderr(), joinWarning) // a failed warning must not fail the command
	}
	return nil
}

// gossip.keyFile has the original secret, and the keyring has the new one after a key rotation.
func secretInUse(cmd *cobra.Command, c config.Config) (gossip.Secret, error) {
	paths := vipclient.PathsOf(c)
	var secrets []gossip.Secret
	err := account.AsOwner(func() (err error) {
		secrets, err = gossip.ReadSecretFile(paths.Keyring)
		return err
	}, c.StateDir)
	if errors.Is(err, fs.ErrNotExist) {
		secrets, err = gossip.ReadSecretFile(c.Gossip.KeyFile)
	}
	if err != nil {
		return gossip.Secret{}, err
	}
	status, err := gossip.FetchStatus(cmd.Context(), paths.Socket)
	if err != nil || len(status.Keys) == 0 {
		return secrets[0], nil //nolint:nilerr // the VIP process is not running
	}
	// The running process may use a secret from gossip.keyFile even if there is a keyring, so search both.
	if fromKeyFile, err := gossip.ReadSecretFile(c.Gossip.KeyFile); err == nil {
		secrets = append(secrets, fromKeyFile...)
	}
	activeKeyID := status.Keys[0] // The status lists the key in use first.
	for _, s := range secrets {
		if s.ID() == activeKeyID {
			return s, nil
		}
	}
	return gossip.Secret{},
		fmt.Errorf("the running VIP process uses the key %s, which is neither in %s nor in %s: restart it, or see headgate gossip status",
			activeKeyID, paths.Keyring, c.Gossip.KeyFile)
}
