package viplab

import (
	"cmp"
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"text/template"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
)

// Software names a routing daemon. The tests use the builds from Debian's packages.
type Software string

// These are the supported routing daemons.
const (
	FRR  Software = "frr"
	BIRD Software = "bird"
	// OpenBGPD has no BFD. Debian 12's build puts no routes into the kernel, so a router with OpenBGPD forwards no traffic by itself.
	OpenBGPD Software = "openbgpd"
)

// Router is a real BGP router in a network namespace, against which tests announce virtual IP addresses. It waits for its neighbors to
// connect, and spreads traffic over all neighbors that announce a prefix (ECMP). Changes to the exported fields take effect at the
// next Start.
type Router struct {
	Namespace *netns.Namespace
	ASN       uint32
	Neighbors []Neighbor

	software  Software
	machine   *labhost.Host
	processes []*labhost.Process
}

// Neighbor is the router's configuration for one BGP peer.
type Neighbor struct {
	Address  netip.Addr
	ASN      uint32
	Password string
	// Multihop is the router's own address to which a neighbor connects from several hops away. It is zero for a neighbor on the same link.
	Multihop netip.Addr
	// BFD enables failure detection with an interval of 50 ms. The router's multiplier is high, so that a host does not declare the
	// router dead when a busy test machine starves it of CPU time.
	BFD bool
	// Port names a router interface for BGP unnumbered, and then replaces Address. It is supported only with FRR.
	Port string
	// Settings holds extra lines for this neighbor in the daemon's own syntax, such as "maximum-prefix 2". They are ignored with BIRD.
	Settings []string
}

// Name is how the router's configuration refers to the neighbor.
func (n Neighbor) Name() string { return cmp.Or(n.Port, n.Address.String()) }

// NewRouter creates a router in a new namespace with IP forwarding enabled. It does not start the daemon.
func NewRouter(t testing.TB, software Software) *Router {
	t.Helper()
	n := netns.New(t)
	RouteByPorts(t, n)
	return NewRouterIn(t, software, n)
}

// RouteByPorts makes a namespace forward packets, and choose among equal routes by their addresses and ports, as a real router does.
// Hash policy 1 would not do that on a veth, where it takes the random hash of the sender's socket.
func RouteByPorts(t testing.TB, n *netns.Namespace) {
	t.Helper()
	const customHash, addressesProtocolAndPorts = "3", "0x37"
	n.Sysctl(t, "net/ipv4/ip_forward", "1")
	n.Sysctl(t, "net/ipv6/conf/all/forwarding", "1")
	for _, family := range []string{"ipv4", "ipv6"} {
		n.Sysctl(t, "net/"+family+"/fib_multipath_hash_fields", addressesProtocolAndPorts)
		n.Sysctl(t, "net/"+family+"/fib_multipath_hash_policy", customHash)
	}
}

// NewRouterIn creates a router in an existing namespace. It does not start the daemon.
func NewRouterIn(t testing.TB, software Software, n *netns.Namespace) *Router {
	t.Helper()
	dir := shortTempDir(t)
	if err := os.Chmod(dir, 0o777); err != nil { // FRR runs as its own user
		t.Fatal(err)
	}
	machine := &labhost.Host{Name: string(software), Namespace: n, LogDir: dir}
	return &Router{Namespace: n, ASN: RouterASN, software: software, machine: machine}
}

const birdConfig = `log stderr all;
router id 203.0.113.254;
protocol device {}
protocol direct { ipv4; ipv6; }
protocol kernel { ipv4 { export where source = RTS_BGP; }; merge paths on limit 64; }
protocol kernel { ipv6 { export where source = RTS_BGP; }; merge paths on limit 64; }
protocol bfd { interface "*" { interval 50 ms; multiplier 100; }; multihop { interval 50 ms; multiplier 100; }; }
{{range .Neighbors}}protocol bgp {
  local {{if .Multihop.IsValid}}{{.Multihop}}{{end}} as {{$.ASN}}; neighbor {{.Address}} as {{.ASN}}; passive on; error wait time 1, 1;
  {{if .Multihop.IsValid}}multihop;{{else}}direct;{{end}} {{if .BFD}}bfd graceful;{{end}} {{with .Password}}password "{{.}}";{{end}}
  ipv4 { import all; export none; extended next hop on; };
  ipv6 { import all; export none; };
}
{{end}}`

const bgpdConfig = `router bgp {{.ASN}}
 bgp router-id 203.0.113.254
 no bgp ebgp-requires-policy
 bgp bestpath as-path multipath-relax
{{- range $neighbor := .Neighbors}}
 neighbor {{.Name}} {{if .Port}}interface {{end}}remote-as {{.ASN}}
 neighbor {{.Name}} passive
{{- if .Multihop.IsValid}}
 neighbor {{.Name}} ebgp-multihop
{{- end}}
{{- if .BFD}}
 neighbor {{.Name}} bfd profile fast
{{- end}}
{{- if .Password}}
 neighbor {{.Name}} password {{.Password}}
{{- end}}
{{- range .Settings}}
 neighbor {{$neighbor.Name}} {{.}}
{{- end}}
{{- end}}
 address-family ipv6 unicast
{{- range .Neighbors}}
  neighbor {{.Name}} activate
{{- end}}
`

const bfddConfig = `bfd
 profile fast
  transmit-interval 50
  receive-interval 50
  detect-multiplier 100
`

func (r *Router) path(name string) string { return filepath.Join(r.machine.LogDir, name) }

func (r *Router) writeConfig(t testing.TB, daemon, configTemplate string) string {
	t.Helper()
	var filled strings.Builder
	err := template.Must(template.New(daemon).Parse(configTemplate)).Execute(&filled, r)
	if err := errors.Join(err, os.WriteFile(r.path(daemon+".conf"), []byte(filled.String()), 0o644)); err != nil {
		t.Fatal(err)
	}
	return r.path(daemon + ".conf")
}

// Start starts the daemons, and waits until each has its control socket.
func (r *Router) Start(t testing.TB) {
	t.Helper()
	if r.software == BIRD {
		r.startDaemon(t, "bird.ctl", "/usr/sbin/bird", "-f", "-c", r.writeConfig(t, "bird", birdConfig), "-s", r.path("bird.ctl"))
		return
	}
	if r.software == OpenBGPD {
		r.runOpenBGPD(t)
		return
	}
	// zebra is the FRR daemon that writes routes into the kernel. -s sets the size of its netlink buffer. Without --v6-rr-semantics, it
	// would change an IPv6 route by deleting it first, which leaves a moment without any route.
	const emptyConfig = ""
	r.runFRR(t, "zebra", emptyConfig, "-s", "16777216", "--v6-rr-semantics")
	if slices.ContainsFunc(r.Neighbors, func(n Neighbor) bool { return n.BFD }) {
		r.runFRR(t, "bfdd", bfddConfig, "--bfdctl", r.path("bfdd.sock"))
	}
	r.runFRR(t, "bgpd", bgpdConfig)
}

// runFRR starts one of FRR's daemons. The daemon gets a private /var/tmp/frr, because it leaves log buffers there when it is killed.
func (r *Router) runFRR(t testing.TB, daemon, config string, extraArgs ...string) {
	t.Helper()
	withPrivateTempDir := []string{
		"unshare", "--mount", "sh", "-c", `mkdir -p /var/tmp/frr && mount -t tmpfs none /var/tmp/frr && exec "$@"`, "sh",
	}
	command := []string{
		"/usr/lib/frr/" + daemon,
		"-f", r.writeConfig(t, daemon, config),
		"-i", r.path(daemon + ".pid"),
		"-z", r.path("zserv.api"), // the socket over which the other daemons talk to zebra
		"--vty_socket", r.machine.LogDir, // the folder for the control socket
		"-P", "0", // opens no TCP port for the command line
		"--log", "stdout",
	}
	r.startDaemon(t, daemon+".vty", slices.Concat(withPrivateTempDir, command, extraArgs)...)
}

// startDaemon runs argv, and waits until the daemon has created its control socket.
func (r *Router) startDaemon(t testing.TB, socket string, argv ...string) {
	t.Helper()
	_ = os.Remove(r.path(socket)) // an earlier run may have left its socket behind
	p := r.machine.Run(t, "router", argv...)
	r.processes = append(r.processes, p)
	deadline := time.Now().Add(WaitTimeout)
	for {
		if _, err := os.Stat(r.path(socket)); err == nil {
			return
		}
		if !p.Running() || time.Now().After(deadline) {
			t.Fatalf("%s did not start (`make deps` installs it):\n%s", r.software, p.Tail())
		}
		sleepPollInterval()
	}
}

func (r *Router) Running() bool { return len(r.processes) > 0 }

// Stop shuts the daemons down gracefully, in reverse order of their start. This removes their routes.
func (r *Router) Stop(t testing.TB) {
	t.Helper()
	for _, p := range slices.Backward(r.processes) {
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t)
	}
	r.processes = nil
}

func (r *Router) Tail() string { return labhost.Tail(r.machine.LogOf("router")) }

// Show returns what the daemon prints about its BGP routes to a prefix.
func (r *Router) Show(t testing.TB, prefix netip.Prefix) string {
	t.Helper()
	var argv []string
	switch r.software {
	case FRR:
		family := "ipv6"
		if prefix.Addr().Is4() {
			family = "ipv4"
		}
		argv = []string{"vtysh", "--vty_socket", r.machine.LogDir, "-d", "bgpd", "-c", "show bgp " + family + " unicast " + prefix.String()}
	case OpenBGPD:
		argv = []string{"/usr/sbin/bgpctl", "-s", r.path(openBGPDSocket), "show", "rib", "detail", prefix.String()}
	default:
		argv = []string{"/usr/sbin/birdc", "-s", r.path("bird.ctl"), "show", "route", "all", prefix.String()}
	}
	// Ignore the exit code, because the command also fails if the prefix is simply unknown.
	out, _ := exec.CommandContext(t.Context(), argv[0], argv[1:]...).CombinedOutput()
	return string(out)
}

// Routes returns the sorted next hops of each prefix that the daemon has put into the kernel, or that OpenBGPD has learned.
func (r *Router) Routes(t testing.TB) map[netip.Prefix][]netip.Addr {
	t.Helper()
	if r.software == OpenBGPD {
		return r.openBGPDRoutes(t)
	}
	list, err := r.Namespace.Netlink().RouteList(nil, netlink.FAMILY_ALL)
	for errors.Is(err, netlink.ErrDumpInterrupted) {
		list, err = r.Namespace.Netlink().RouteList(nil, netlink.FAMILY_ALL)
	}
	if err != nil {
		t.Fatal(err)
	}
	const protocolBGP = 186 // RTPROT_BGP, with which FRR marks its routes
	routes := map[netip.Prefix][]netip.Addr{}
	for _, route := range list {
		if route.Protocol != protocolBGP && route.Protocol != syscall.RTPROT_BIRD {
			continue
		}
		prefix := netip.MustParsePrefix(route.Dst.String())
		// netlink stores several next hops in route.MultiPath, but a single one in route.Gw or route.Via. The unused place holds no valid
		// address, and is skipped below.
		singleHop := &netlink.NexthopInfo{Gw: route.Gw, Via: route.Via}
		for _, hop := range append(route.MultiPath, singleHop) {
			if via, hasVia := hop.Via.(*netlink.Via); hasVia { // a next hop of another family, such as IPv6 for an IPv4 route
				hop.Gw = via.Addr
			}
			if a, valid := netip.AddrFromSlice(hop.Gw); valid {
				routes[prefix] = append(routes[prefix], a.Unmap())
			}
		}
		slices.SortFunc(routes[prefix], netip.Addr.Compare)
	}
	return routes
}

func (r *Router) NextHops(t testing.TB, a netip.Addr) []netip.Addr {
	t.Helper()
	return r.Routes(t)[netip.PrefixFrom(a, a.BitLen())]
}
