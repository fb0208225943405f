package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/internal/shell"
	"headgate/ops/setup"
	"headgate/sync/source/rbac"
)

type setupFlags struct {
	configFile string
	kubeconfig string
	access     setup.ClusterAccess
	manifests  []string
	standalone bool
	iface      string
	address    string
	routers    setup.Routers
	acmeEmail  string
	published  []string
	force      bool
	start      bool

	previous setup.Previous
	mtu      int // for gossip.mtu, or 0 for the default
}

func (f *setupFlags) addTo(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.configFile, "config", config.DefaultFile, "configuration `file` to write; the other files go into the same folder")
	flags.StringVar(&f.kubeconfig,
		"kubeconfig", "", "`file` with the credentials of the cluster to read; a copy is made unless it is in the folder of the configuration")
	flags.StringVar(&f.access.Server, "api-server", "", "`URL` of the API server, instead of a kubeconfig; with --token-file and --ca")
	flags.StringVar(&f.access.TokenFile, "token-file", "", "`file` with the token of the ServiceAccount; it is read again when it changes")
	flags.StringVar(&f.access.CA, "ca", "", "`file` with the CA of the API server, in PEM")
	flags.StringArrayVar(&f.manifests, "manifests", nil, "`folder` of manifests to serve instead of a cluster; may be given several times")
	flags.BoolVar(&f.standalone, "standalone", false, "read neither a cluster nor a folder: serve what 'headgate apply' stores")
	flags.StringVar(&f.iface, "interface", "", "`interface` that carries the VIPs (default: the one whose subnet contains them)")
	flags.StringVar(&f.address, "address", "", "`address` at which the other hosts reach this one (default: the address of the interface)")
	flags.StringSliceVar(&f.published, "publish", nil,
		"`[HOST=]ADDRESS` to write into the statuses; with HOST, only while that host serves; may be given several times")
	flags.StringSliceVar(&f.routers.Addresses, "bgp-peer", nil,
		"`address` of a router to which this host announces the VIPs by BGP; may be given several times")
	flags.IntVar(&f.routers.PeerASN, "bgp-peer-asn", 0, "AS `number` of the routers")
	flags.IntVar(&f.routers.ASN, "bgp-asn", 0, "AS `number` of this host")
	flags.StringVar(&f.acmeEmail, "acme-email", "",
		"email `address` for Let's Encrypt: turns on automatic certificates, and accepts its terms of service")
	flags.BoolVar(&f.start, "start", false, "also enable and start the systemd units; the cluster must be prepared ('headgate bootstrap')")
	flags.BoolVar(&f.force, "force", false, "replace an existing configuration, and keep a backup")
}

func (f *setupFlags) validate() error {
	if f.start && filepath.Clean(f.configFile) != config.DefaultFile {
		return fmt.Errorf("--start: the systemd units read %s: leave out --config or --start", config.DefaultFile)
	}
	return nil
}

func startUnits(cmd *cobra.Command) error {
	cmd.PrintErrln("starting headgate; if this takes long, 'headgate status' in another terminal shows why")
	if err := setup.StartUnits(cmd.Context(), cmd.ErrOrStderr()); err != nil {
		return cli.Failed(fmt.Errorf("the configuration is written, but %w; run headgate doctor", err))
	}
	cmd.PrintErrln("headgate is running; check this host with 'headgate doctor'")
	return nil
}

func (f *setupFlags) overwritePolicy() setup.OverwritePolicy {
	if f.force {
		return setup.Replace
	}
	return setup.KeepExisting
}

func (f *setupFlags) readPrevious() (err error) {
	if err := setup.CheckOverwrite(f.configFile, f.overwritePolicy()); err != nil {
		return err
	}
	f.previous, err = setup.ReadPrevious(f.configFile)
	return err
}

func (f *setupFlags) pathInConfigDir(name string) (string, error) {
	dir, err := filepath.Abs(filepath.Dir(f.configFile))
	if err != nil {
		return "", fmt.Errorf("find the folder of --config: %w", err)
	}
	return filepath.Join(dir, name), nil
}

func (f *setupFlags) sourceCount() int {
	count := 0
	for _, isSet := range []bool{f.kubeconfig != "", f.hasServerFlags(), len(f.manifests) > 0, f.standalone} {
		if isSet {
			count++
		}
	}
	return count
}

func (f *setupFlags) hasServerFlags() bool { return f.access != setup.ClusterAccess{} }

// prepareKubeconfig returns the path of the kubeconfig that headgate will use, and the content to write there. The path is "" if no cluster
// is read. The content is nil if the file is already in place.
//
// Call it after the interactive prompts, which may set f.kubeconfig.
func (f *setupFlags) prepareKubeconfig() (path string, content []byte, err error) {
	if f.sourceCount() > 1 {
		return "", nil,
			errors.New(
				"only one source of objects is allowed: give --kubeconfig, or --api-server with --token-file and --ca, or --manifests, or --standalone")
	}
	path, err = f.pathInConfigDir("kubeconfig")
	if err != nil {
		return "", nil, err
	}
	switch {
	case f.hasServerFlags():
		if f.access.Server == "" || f.access.TokenFile == "" || f.access.CA == "" {
			return "", nil, errors.New("--api-server, --token-file and --ca belong together: give all three")
		}
		content, err = f.access.Kubeconfig()
	case f.kubeconfig != "":
		absolute, absErr := filepath.Abs(f.kubeconfig)
		if absErr != nil {
			return "", nil, fmt.Errorf("--kubeconfig: %w", absErr)
		}
		content, err = setup.ReadPortableKubeconfig(absolute)
		if filepath.Dir(absolute) == filepath.Dir(path) {
			// The file is in the configuration's folder already, so no copy is needed. It was read only to validate it.
			return absolute, nil, err
		}
	default:
		return "", nil, nil
	}
	return path, content, err
}

func (f *setupFlags) manifestDirs() ([]string, error) {
	list := make([]string, len(f.manifests))
	for i, dir := range f.manifests {
		var err error
		if list[i], err = filepath.Abs(dir); err != nil {
			return nil, fmt.Errorf("--manifests: %w", err)
		}
		info, err := os.Stat(list[i])
		if err != nil {
			return nil, fmt.Errorf("--manifests: %w: create the folder first, or name another one", err)
		}
		if !info.IsDir() {
			return nil, fmt.Errorf("--manifests: %s is not a folder: give the folder that contains the manifests", list[i])
		}
	}
	return list, nil
}

// subnetHints lists addresses that are known to be in this host's subnet, such as the virtual IP addresses (VIPs). A hint is never selected
// as the host's own address.
func (f *setupFlags) detectNetwork(ctx context.Context, subnetHints, members []string) error {
	if len(subnetHints) == 0 && len(members) > 0 {
		return f.detectRouteToMembers(ctx, members)
	}
	bothSet := f.iface != "" && f.address != ""
	if bothSet || len(subnetHints) == 0 {
		return nil
	}
	all, err := setup.Interfaces()
	if err != nil {
		return err
	}
	if f.iface == "" {
		if f.iface, err = setup.InterfaceOf(all, subnetHints[0]); err != nil {
			return err
		}
	}
	if f.address == "" {
		f.address, err = setup.OwnAddress(all, f.iface, subnetHints, members)
	}
	return err
}

// The members of a group without VIPs often meet in a tunnel, whose MTU is below the default.
func (f *setupFlags) detectRouteToMembers(ctx context.Context, members []string) error {
	const minMTU = 1280
	own, mtu, err := setup.RouteToMembers(ctx, members)
	if mtu >= minMTU && mtu < config.Default().Gossip.MTU {
		f.mtu = mtu
	}
	if f.address != "" {
		return nil
	}
	f.address = own
	return err
}

type initFlags struct {
	setupFlags
	vips    []string
	members []string
	group   string
	onHosts bool

	controlPlane      string
	controlPlanePorts []int
}

func newInit() *cobra.Command {
	f := &initFlags{}
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Write the first configuration of this host",
		Long: `init writes a short configuration file with comments. In a terminal, it prompts for the values that you have not
passed as flags. Otherwise it lists the missing flags. It overwrites an edited configuration only with --force, and
keeps a backup.

--force prints each setting that it removes. It keeps the control plane's VIP and the address pools, with their members and
routers, unless options replace them or --group names another group.

With a VIP or a member, it also creates the group's secret (gossip.key, mode 0640), and prints the 'headgate join' command
for the next host. That command contains the secret: whoever reads it can join the group and take the VIPs.

Hosts that each have a public address need no VIP. Name them with --member, and their addresses with --publish HOST=ADDRESS.

With --control-plane, the hosts also balance the cluster's API servers on a VIP of their own. The cluster need not exist
yet: leave out --kubeconfig, and repeat the command with --kubeconfig and --force once it does.

With --bgp-peer, all healthy hosts announce the VIPs by BGP. Without it, one host answers ARP and NDP for each.

Standard output is the manifest with headgate's permissions in the cluster; everything else goes to standard error.
Do not apply that manifest after 'headgate bootstrap'. init does not contact the cluster:
'headgate doctor' does.

With --start, init also starts headgate, and prints neither the manifest nor the secret. Get the string for the next
host with 'headgate join --show'.

Exit codes:
  0  written
  1  not written; the reason is printed
  3  invalid usage, or an invalid answer`,
		Example: `  headgate init
  headgate init --kubeconfig headgate.kubeconfig --vip 192.0.2.10 --member 192.0.2.12 --acme-email ops@example.com --start
  headgate init --control-plane 192.0.2.9=192.0.2.21,192.0.2.22,192.0.2.23 --vip 192.0.2.10 --member 192.0.2.12 --start
  headgate init --kubeconfig /etc/headgate/kubeconfig > rbac.yaml
  headgate init --api-server https://10.0.0.1:6443 --token-file /etc/headgate/token --ca /etc/headgate/ca.crt \
      --interface eth0 --vip 192.0.2.10 --member 192.0.2.12 > rbac.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd) },
	}
	f.addTo(cmd)
	cmd.Flags().StringSliceVar(&f.vips, "vip", nil, "`address` that the hosts share, with or without /prefix; may be given several times")
	cmd.Flags().StringSliceVar(&f.members, "member", nil, "`address` or name of another host of the group; may be given several times")
	cmd.Flags().BoolVar(&f.onHosts, "services-on-hosts", false, "serve Services of type LoadBalancer on the published addresses")
	cmd.Flags().StringVar(&f.group, "group", "", "`name` of the group of hosts (default headgate)")
	cmd.Flags().StringVar(&f.controlPlane, "control-plane", "",
		"`VIP=NODE,NODE,...`: balance the API servers on these nodes; write VIP:PORT unless they use port 6443")
	cmd.Flags().IntSliceVar(&f.controlPlanePorts, "control-plane-port", nil,
		"further `port` to forward to the control-plane nodes, such as 9345 for RKE2; may be given several times")
	return cmd
}

func (f *initFlags) run(cmd *cobra.Command) error {
	if err := f.validate(); err != nil {
		return cli.UsageError(err)
	}
	if err := f.readPrevious(); err != nil {
		return cli.Failed(err)
	}
	if setup.IsTerminal(cmd.InOrStdin()) {
		if err := f.prompt(setup.NewTerminal(cmd.InOrStdin(), cmd.ErrOrStderr()), cmd); err != nil {
			return cli.Failed(err)
		}
	}
	bgp, err := f.routers.ApplyTo(config.BGP{})
	if err != nil {
		return cli.UsageError(err)
	}
	controlPlane, err := setup.ParseControlPlane(f.controlPlane, f.controlPlanePorts)
	if err != nil {
		return cli.UsageError(err)
	}
	// This host's address is in the subnet of the VIPs or, if BGP announces all VIPs, in that of the routers.
	vips := setup.WithControlPlane(config.VIP{Addresses: f.vips}, controlPlane)
	subnetHints := setup.InterfaceHints(vips, bgp)
	if err := f.detectNetwork(cmd.Context(), subnetHints, f.members); err != nil {
		return cli.UsageError(err)
	}
	// Nothing is written before the configuration is known to be valid.
	kubeconfigPath, kubeconfig, err := f.prepareKubeconfig()
	if err != nil {
		return cli.UsageError(err)
	}
	answers := setup.Answers{
		Kubeconfig: kubeconfigPath, Interface: f.iface, VIPs: f.vips, OwnAddress: f.address, Peers: f.members, GroupName: f.group, BGP: bgp,
		Published: f.published, OnHosts: f.onHosts, MTU: f.mtu,
	}
	f.previous = f.previous.ForInit(f.group)
	answers.Previous = f.previous
	answers.ControlPlane = controlPlane
	answers.Standalone = f.standalone
	answers.ACMEEmail = f.acmeEmail
	answers.Manifests, err = f.manifestDirs()
	if err != nil {
		return cli.UsageError(err)
	}
	answers.KeyFile, err = f.pathInConfigDir("gossip.key")
	if err != nil {
		return cli.UsageError(err)
	}
	c, err := answers.BuildConfig()
	if err != nil {
		return cli.UsageError(err)
	}
	if err := f.writeFiles(cmd.ErrOrStderr(), c, kubeconfig); err != nil {
		return cli.Failed(err)
	}
	if f.start {
		return startUnits(cmd)
	}
	return printInitNextSteps(cmd, c, f.configFile)
}

func (f *initFlags) prompt(terminal *setup.Terminal, cmd *cobra.Command) error {
	if f.controlPlane != "" {
		return nil // the cluster may not exist yet, and other VIPs are optional
	}
	ctx := cmd.Context()
	if err := f.promptForKubeconfig(ctx, terminal); err != nil {
		return err
	}
	if cmd.Flags().Changed("vip") {
		return nil
	}
	const noDefault = ""
	_, err := terminal.Ask(ctx, "Addresses that the hosts share (VIPs), or nothing", noDefault, func(answer string) error {
		f.vips = setup.SplitList(answer)
		return setup.CheckHosts(f.vips, nil) // The other hosts are asked for below.
	})
	if err != nil || len(f.vips) == 0 {
		return err
	}
	bgp, _ := f.routers.ApplyTo(config.BGP{}) // f.run repeats this call later, and reports the error
	if err := f.promptForInterface(ctx, terminal, setup.InterfaceHints(config.VIP{Addresses: f.vips}, bgp)); err != nil {
		return err
	}
	if cmd.Flags().Changed("member") {
		return nil
	}
	_, err = terminal.Ask(ctx, "Addresses of the other hosts, or nothing to add them later", noDefault, func(answer string) error {
		f.members = setup.SplitList(answer)
		return setup.CheckHosts(f.vips, f.members)
	})
	return err
}

func (f *setupFlags) promptForKubeconfig(ctx context.Context, terminal *setup.Terminal) error {
	if f.sourceCount() > 0 {
		return nil
	}
	defaultAnswer, err := f.pathInConfigDir("kubeconfig")
	if err != nil {
		return err
	}
	if _, err := os.Stat(defaultAnswer); err != nil {
		defaultAnswer = ""
	}
	answer, err := terminal.Ask(ctx, "Kubeconfig of the cluster to read", defaultAnswer, func(answer string) error {
		if answer == "" {
			return errors.New("write the path of a kubeconfig, or quit and give --manifests DIR")
		}
		_, err := setup.ReadPortableKubeconfig(setup.ExpandHome(answer))
		return err
	})
	f.kubeconfig = setup.ExpandHome(answer)
	return err
}

func (f *setupFlags) promptForInterface(ctx context.Context, terminal *setup.Terminal, subnetHints []string) error {
	if f.iface != "" || len(subnetHints) == 0 {
		return nil
	}
	all, err := setup.Interfaces()
	if err != nil {
		return err
	}
	names := make([]string, len(all))
	for i := range all {
		names[i] = all[i].Name
	}
	defaultAnswer, err := setup.InterfaceOf(all, subnetHints[0])
	if err != nil {
		defaultAnswer = ""
	}
	f.iface, err = terminal.Ask(ctx, "Interface that carries the VIPs", defaultAnswer, func(answer string) error {
		if !slices.Contains(names, answer) {
			return fmt.Errorf("write one of %s", strings.Join(names, ", "))
		}
		return nil
	})
	return err
}

// writeFiles writes the configuration last, so that it never refers to a missing file.
func (f *setupFlags) writeFiles(w io.Writer, c config.Config, kubeconfig []byte) error {
	if kubeconfig != nil {
		backup, err := setup.WriteCredentials(c.Kubeconfig, kubeconfig, f.overwritePolicy())
		if err != nil {
			return err
		}
		printWritten(w, c.Kubeconfig, backup)
	}
	if needsGroupSecret(c) {
		_, created, err := setup.LoadOrCreateSecret(c.Gossip.KeyFile)
		if err != nil {
			return err
		}
		if created {
			_, _ = fmt.Fprintf(w, "wrote %s, the new secret of the group\n", c.Gossip.KeyFile)
		}
	}
	backup, err := setup.WriteConfig(f.configFile, setup.RenderConfig(c))
	if err != nil {
		return err
	}
	printWritten(w, f.configFile, backup)
	for _, line := range f.previous.Describe(c) {
		_, _ = fmt.Fprintln(w, "  "+line)
	}
	return nil
}

// A host with a VIP gets a secret even while it is alone, so that others can join it.
func needsGroupSecret(c config.Config) bool { return len(c.VIP.All()) > 0 || c.InGroup() }

// printWritten ignores errors, because a lost message must not fail the command.
func printWritten(w io.Writer, path, backup string) {
	if backup != "" {
		_, _ = fmt.Fprintf(w, "kept the old file as %s\n", backup)
	}
	_, _ = fmt.Fprintf(w, "wrote %s\n", path)
}

func printInitNextSteps(cmd *cobra.Command, c config.Config, file string) error {
	var b strings.Builder
	b.WriteString("\nNext:\n")
	step := 0
	addStep := func(format string, args ...any) {
		step++
		fmt.Fprintf(&b, "  %d. %s\n", step, fmt.Sprintf(format, args...))
	}
	if c.Kubeconfig != "" {
		addStep("prepare the cluster, unless you have done so, on a machine where kubectl works: headgate bootstrap")
	}
	if c.Kubeconfig != "" && c.InGroup() && len(c.Publish.All()) == 0 && !c.UsesVIPs() {
		addStep("write each host's public address into publish.hosts, so that Ingresses get them in their status")
	}
	addStep("check this host: headgate doctor --config %s", shell.Quote(file))
	if !needsGroupSecret(c) {
		addStep("start it: systemctl enable --now headgate")
	} else {
		addStep("start it: systemctl enable --now headgate && systemctl restart headgate-vip")
		addStep("on each of the other hosts, run the line below")
		secret, _, err := setup.LoadOrCreateSecret(c.Gossip.KeyFile)
		if err != nil {
			return cli.Failed(err)
		}
		b.WriteString(joinWarning)
		fmt.Fprintf(&b, "headgate join %s\n", setup.JoinFromConfig(c, secret).Reveal())
	}
	if _, err := io.WriteString(cmd.ErrOrStderr(), b.String()); err != nil {
		return cli.Failed(fmt.Errorf("print the next steps: %w", err))
	}
	if c.Kubeconfig == "" {
		return nil
	}
	manifest := rbac.YAML(rbac.From(c), "headgate rbac")
	if _, err := cmd.OutOrStdout().Write(manifest); err != nil {
		return cli.Failed(fmt.Errorf("print the roles: %w", err))
	}
	return nil
}

const joinWarning = `
This line contains the SECRET of the group: whoever reads it can take the VIPs. Treat it as a password (ssh, not chat); with
'headgate join -' it comes from standard input and stays out of the shell's history.
`
