// Package setup writes the first configuration of a host for `headgate init` and `headgate join`: a short, commented headgate.yaml
// and the files that it refers to. It overwrites files only on request, keeps backups, and contacts neither the cluster nor other
// hosts.
package setup

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"headgate/config"
)

// Answers holds the administrator's choices, from command-line flags or interactive questions. One of Kubeconfig, Manifests and
// Standalone must be set, to say where headgate reads its Kubernetes objects.
type Answers struct {
	Kubeconfig string
	Manifests  []string
	Standalone bool // the objects come from `headgate apply`
	Interface  string
	// VIPs have the form "192.0.2.10" or "192.0.2.10/24".
	VIPs []string
	// ControlPlane is nil unless the hosts are the load balancer for the Kubernetes API servers.
	ControlPlane *config.ControlPlane
	// OwnAddress is the address at which the other hosts reach this host. Peers holds the addresses of the other hosts.
	OwnAddress string
	Peers      []string
	// MTU is gossip.mtu; 0 selects the default.
	MTU int
	// OnHosts is loadBalancer.onHosts.
	OnHosts bool
	// An empty GroupName selects the default.
	GroupName string
	// Published are entries of publish.hosts, or else of publish.addresses. The VIPs are published anyway.
	Published []string
	// KeyFile is required if there are VIPs or other hosts.
	KeyFile string
	// If BGP lists no routers, the VIPs are announced by ARP and NDP.
	BGP config.BGP
	// ACMEEmail turns on certificates from Let's Encrypt; "" leaves them off.
	ACMEEmail string
	// Previous supplies the addresses that the other answers do not replace.
	Previous Previous
}

func (a Answers) BuildConfig() (config.Config, error) {
	cfg := config.Default()
	cfg.Kubeconfig = a.Kubeconfig
	cfg.Manifests = a.Manifests
	cfg.Standalone = a.Standalone
	cfg.LoadBalancer.DirectReturn = a.Kubeconfig != ""
	if a.GroupName != "" {
		cfg.Gossip.Cluster = a.GroupName
	}
	cfg.VIP.Interface = a.Interface
	cfg.VIP.Addresses = a.VIPs
	cfg.VIP = WithControlPlane(cfg.VIP, a.ControlPlane)
	cfg.BGP = a.BGP
	// Gossip.Peers includes this host, unlike Answers.Peers.
	members := a.Peers
	if cfg.UsesVIPs() || len(a.Peers) > 0 {
		cfg.Gossip.KeyFile = a.KeyFile
		if a.OwnAddress != "" {
			members = append([]string{a.OwnAddress}, a.Peers...)
		}
	}
	cfg.Gossip.Peers = withoutDuplicates(members)
	cfg.Gossip.MTU = cmp.Or(a.MTU, cfg.Gossip.MTU)
	cfg.LoadBalancer.OnHosts = a.OnHosts
	a.Previous.keepMembership(&cfg, a)
	return a.completeAndValidate(cfg)
}

// CheckHosts validates only the VIPs, and the addresses or names of the other hosts (peers).
func CheckHosts(vips, peers []string) error {
	defaults := config.Default()
	answers := Answers{Manifests: []string{"/"}, Interface: "eth0", KeyFile: defaults.Gossip.KeyFile, VIPs: vips, Peers: peers}
	_, err := answers.BuildConfig()
	return err
}

func (a Answers) BuildJoinConfig(join Join) (config.Config, error) {
	cfg := config.Default()
	cfg.Kubeconfig = a.Kubeconfig
	cfg.Manifests = a.Manifests
	cfg.Standalone = a.Standalone
	cfg.VIP.Interface = a.Interface
	cfg.Gossip.KeyFile = a.KeyFile
	join.applyTo(&cfg)
	if a.OwnAddress != "" {
		cfg.Gossip.Peers = withoutDuplicates(append(slices.Clone(cfg.Gossip.Peers), a.OwnAddress))
	}
	return a.completeAndValidate(cfg)
}

func (a Answers) completeAndValidate(cfg config.Config) (config.Config, error) {
	if !cfg.HasSource() && cfg.VIP.ControlPlane.Enabled() {
		cfg.Standalone = true // The load balancer of a control plane is set up before its cluster exists.
	}
	if !cfg.HasSource() {
		return cfg, errors.New(
			"no source of objects: give --kubeconfig FILE, or --api-server URL --token-file FILE --ca FILE, or --manifests DIR, or --standalone")
	}
	a.Previous.keepAddresses(&cfg)
	if !cfg.UsesVIPs() && len(cfg.BGP.Peers) > 0 {
		return cfg, errors.New("BGP routers are named, but there is no VIP to announce to them: give --vip ADDRESS")
	}
	cfg.ACME.Email = a.ACMEEmail
	cfg.Publish.Addresses = addressesToPublish(cfg.VIP.WithoutControlPlane()) // The VIP of the API servers serves no Ingresses.
	for _, entry := range a.Published {
		if strings.Contains(entry, "=") {
			cfg.Publish.Hosts = withoutDuplicates(append(slices.Clone(cfg.Publish.Hosts), entry))
		} else {
			cfg.Publish.Addresses = append(cfg.Publish.Addresses, entry)
		}
	}
	err := flattenErrors(cfg.Check())
	if err != nil && a.Previous.keepsAddresses() {
		err = fmt.Errorf("%w\n--force keeps vip.controlPlane, loadBalancer and bgp: if they are the cause, edit them in the old file first", err)
	}
	return cfg, err
}

func addressesToPublish(v config.VIP) []string {
	var list []string
	for _, ip := range v.IPs() {
		list = append(list, ip.String())
	}
	return list
}

func withoutDuplicates(list []string) []string {
	var out []string
	for _, s := range list {
		if !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

func flattenErrors(err error) error {
	var joined interface{ Unwrap() []error }
	if err == nil || !errors.As(err, &joined) {
		return err
	}
	var messages []string
	for _, e := range joined.Unwrap() {
		messages = append(messages, e.Error())
	}
	return errors.New(strings.Join(messages, "\n"))
}

func withPort(a netip.AddrPort, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr(), port)
}

// RenderConfig returns the content of headgate.yaml: the keys that differ from the defaults, with a comment on each section. The
// result is deterministic.
func RenderConfig(cfg config.Config) []byte {
	defaults := config.Default()
	var b bytes.Buffer
	b.WriteString(`# headgate's configuration. Every key, its default and its range: 'headgate help keys', and
# /usr/share/doc/headgate/reference/configuration.md.
# 'headgate check' validates a change; 'headgate reload' applies it and says what needs a restart.

`)
	if cfg.Kubeconfig != "" {
		fmt.Fprintf(&b, "# The cluster to read. A renewed file is used without a restart.\nkubeconfig: %s\n", config.Quote(cfg.Kubeconfig))
	} else if cfg.Standalone {
		b.WriteString("# This host reads no cluster and no folder. " +
			"It serves the objects that you store with 'headgate apply -f FILE'.\nstandalone: true\n")
	} else {
		fmt.Fprintf(&b, "# The folders of manifests to serve. They are watched.\nmanifests: %s\n", config.QuoteList(cfg.Manifests))
	}
	b.WriteString(`
# An Ingress is served if its class has the controller headgate.io/ingress. To also serve the Ingresses of ingress-nginx:
# takeOverIngressNginx: true
`)
	if cfg.ACME.Enabled() {
		b.WriteString("\n# An Ingress or Gateway with the annotation headgate.io/acme: \"true\" gets its certificates from Let's Encrypt.\n")
		fmt.Fprintf(&b, "acme:\n  email: %s\n", config.Quote(cfg.ACME.Email))
	}
	if cfg.LoadBalancer.Enabled() {
		writeLoadBalancer(&b, cfg)
	} else if cfg.LoadBalancer.DirectReturn {
		b.WriteString(`
# Services of type LoadBalancer need pools of addresses. With externalTrafficPolicy: Local, their pods see the client IP.
loadBalancer:
  directReturn: true
  # pools: [{name: lan, addresses: [192.0.2.20-192.0.2.29]}]
`)
	}
	writePublish(&b, cfg)
	if !cfg.NeedsSpeaker() {
		b.WriteString(`
# To share an address with other hosts, run 'headgate init --force' with --vip, --interface and --member.
`)
		return b.Bytes()
	}
	b.WriteString("\n# The members of the group, including this host, so that the list is the same everywhere.\ngossip:\n")
	fmt.Fprintf(&b, "  group: %s\n  members: %s\n", config.Quote(cfg.Gossip.Cluster), config.QuoteList(cfg.Gossip.Peers))
	fmt.Fprintf(&b, "  # The group's secret, the same on all hosts. Anyone who has it can take over the VIPs, "+
		"so keep the file at mode 0640.\n  keyFile: %s\n",
		config.Quote(cfg.Gossip.KeyFile))
	if cfg.Gossip.Listen != defaults.Gossip.Listen {
		fmt.Fprintf(&b, "  listen: %s\n", config.Quote(cfg.Gossip.Listen.String()))
	}
	if cfg.Gossip.MTU != defaults.Gossip.MTU {
		fmt.Fprintf(&b, "  mtu: %d\n", cfg.Gossip.MTU)
	}
	writeVIP(&b, cfg.VIP, defaults.VIP)
	writeBGP(&b, cfg.BGP)
	return b.Bytes()
}

func writePublish(b *bytes.Buffer, cfg config.Config) {
	if !cfg.UsesVIPs() && len(cfg.Publish.All()) == 0 {
		return
	}
	b.WriteString("\n# headgate writes these addresses into the status of every Ingress that it serves.\npublish:\n")
	if len(cfg.Publish.Addresses) > 0 || len(cfg.Publish.Hosts) == 0 {
		fmt.Fprintf(b, "  addresses: %s\n", config.QuoteList(cfg.Publish.Addresses))
	}
	if len(cfg.Publish.Hosts) > 0 {
		fmt.Fprintf(b, "  # An address is withdrawn while its host fails or is drained.\n  hosts: %s\n", config.QuoteList(cfg.Publish.Hosts))
	}
}

func writeLoadBalancer(b *bytes.Buffer, cfg config.Config) {
	section := map[string]any{}
	for _, key := range config.Default().Changes(cfg) {
		if name, found := strings.CutPrefix(key.Name, "loadBalancer."); found {
			section[name] = cfg.Value(key.Name)
		}
	}
	b.WriteString("\n# The addresses for Services of type LoadBalancer. Use the same settings on all hosts.\n")
	writeSection(b, "loadBalancer", section)
}

func writeSection(b *bytes.Buffer, name string, section any) {
	encoder := yaml.NewEncoder(b)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(map[string]any{name: section}), encoder.Close()); err != nil {
		panic(err) // encoding strings and numbers cannot fail
	}
}

func writeVIP(b *bytes.Buffer, v, defaults config.VIP) {
	if len(v.All()) == 0 && v.Interface == "" && v.Listen == defaults.Listen {
		return // an empty section is invalid
	}
	b.WriteString("\n# The VIPs. One host owns each of them; if that host fails, the next ready host takes over.\nvip:\n")
	if v.Interface != "" {
		fmt.Fprintf(b, "  interface: %s\n", config.Quote(v.Interface))
	}
	if len(v.Addresses) > 0 {
		fmt.Fprintf(b, "  addresses: %s\n", config.QuoteList(v.Addresses))
	}
	if len(v.Groups) > 0 {
		b.WriteString("  groups:\n")
		for _, g := range v.Groups {
			fmt.Fprintf(b, "    - {name: %s, addresses: %s}\n", config.Quote(g.Name), config.QuoteList(g.Addresses))
		}
	}
	writeControlPlane(b, v.ControlPlane)
	if v.Listen != defaults.Listen {
		fmt.Fprintf(b, "  listen: %s\n", config.Quote(v.Listen.String()))
	}
	b.WriteString("  # The ready host with the highest priority owns an address (1–254); " +
		"addresses are spread over hosts of equal priority.\n  # priority: 100\n")
}
