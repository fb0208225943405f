// Package doctor implements `headgate check` (Run) and `headgate doctor` (Doctor). Run examines the configuration and the host: proxy,
// ports, privileges, folders, limits, credentials, cluster permissions, manifests and DNS. Doctor also examines the network. Each
// finding comes with the command that fixes it. The package changes nothing outside a temporary folder, and never shows a secret.
package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/internal/textfile"
	"headgate/sync/nginx/nginxproc"
	"headgate/vip/firewall"
)

// Verdict is the result of one check.
type Verdict string

// Warn deserves attention but does not keep headgate from working. Fail must be fixed.
const (
	OK   Verdict = "ok"
	Warn Verdict = "warn"
	Fail Verdict = "fail"
)

// Line is one finding of a report.
type Line struct {
	Area    string  `json:"area"` // "proxy", "listeners", …
	Verdict Verdict `json:"verdict"`
	Message string  `json:"message"`
	// Fix is the command or edit that resolves the finding. It is empty if there is nothing to do.
	Fix string `json:"fix,omitempty"`
	// Code is set if the line shows a health condition that the running host reports, such as DiskFull.
	Code health.Code `json:"code,omitempty"`
}

// Report holds all findings, in the order of the checks.
type Report struct {
	Lines []Line `json:"lines"`
}

func (r Report) Count(v Verdict) int {
	n := 0
	for _, l := range r.Lines {
		if l.Verdict == v {
			n++
		}
	}
	return n
}

// Host is the checks' access to the machine. LocalHost returns the real one, and tests substitute a folder and fake functions.
type Host struct {
	// Root is prepended to system paths such as /proc and /etc. It is empty for the real host.
	Root string
	// UID is the effective user.
	UID int
	// Bind tests whether a TCP socket can bind to the address, without listening. nil uses a real socket.
	Bind func(netip.AddrPort) error
	// BindUDP is like Bind, for UDP.
	BindUDP func(netip.AddrPort) error
	// Probe returns the MAC address of the machine that has an IP address on the local network. nil sends real probes, which needs
	// CAP_NET_RAW.
	Probe func(ctx context.Context, iface string, ip netip.Addr, ignoredMACs ...string) (net.HardwareAddr, bool, error)
	// Now is the clock; nil is time.Now.
	Now func() time.Time
}

// LocalHost returns the Host for the machine that this process runs on.
func LocalHost() Host { return Host{UID: os.Geteuid()} }

// Subject is the configuration and the host to check.
type Subject struct {
	Config config.Config
	// ConfigFile is the configuration file, "" when there is none.
	ConfigFile string
	Version    string
	Host       Host
}

type checker struct {
	Subject
	installedNginx *nginxproc.Installation // the installed nginx; nil until it has accepted the configuration
	isDoctor       bool                    // true for Doctor, which runs more checks than Run
	portTest       vipclient.PortCheck     // the result of the connection test between the edge hosts; zero if headgate-vip does not run
	chains         *firewall.Chains        // the host's firewall rules, cached by firewallChains
	chainsErr      error
	openings       []firewall.Opening
	objects        *snapshot.Snapshot // the Kubernetes objects; nil if they could not be read
	built          *compose.Result    // the routes built from those objects; nil if that failed
	area           string             // the Area of the lines that are added next
	lines          []Line

	// daemonStatus is nil if no daemon responds.
	daemonStatus *admin.Status
	conditions   health.List

	// endpointsCluster is set while checking an additional cluster, from which headgate reads only endpoints. It holds the cluster's name.
	endpointsCluster string
}

// Run implements `headgate check`.
func Run(ctx context.Context, s Subject) Report {
	r := newChecker(s)
	r.fetchDaemonStatus(ctx)
	for _, step := range basicChecks() {
		r.area = step.area
		step.check(r, ctx)
	}
	return Report{Lines: r.lines}
}

func newChecker(s Subject) *checker {
	if s.Host.Bind == nil {
		s.Host.Bind = bindTCP
	}
	if s.Host.BindUDP == nil {
		s.Host.BindUDP = bindUDP
	}
	if s.Host.Probe == nil {
		s.Host.Probe = probeAddress
	}
	if s.Host.Now == nil {
		s.Host.Now = time.Now
	}
	return &checker{Subject: s}
}

type areaCheck struct {
	area  string
	check func(*checker, context.Context)
}

func basicChecks() []areaCheck {
	return []areaCheck{
		{"config", (*checker).checkConfiguration},
		{"proxy", (*checker).checkProxy},
		{"listeners", (*checker).checkListeners},
		{"metrics", (*checker).checkRemoteMetrics},
		{"folders", (*checker).checkFolders},
		{"limits", (*checker).checkOpenFileLimit},
		{"kubeconfig", (*checker).checkKubeconfig},
		{"clusters", (*checker).checkOtherClusters},
		{"manifests", (*checker).checkManifests},
		{"plugins", (*checker).checkPlugins},
		{"protection", (*checker).checkProtection},
		{"classes", (*checker).checkIngressClasses},
		{"pools", (*checker).checkMetalLBPools},
		{"dns", (*checker).checkNameServers},
		{"geoip", (*checker).checkGeoIPDatabase},
		{"acme", (*checker).checkACMEFiles},
	}
}

// InvalidConfigReport returns the report for a configuration that cannot be loaded, with one line per error. No other check runs.
func InvalidConfigReport(err error) Report {
	var r checker
	r.area = "config"
	all := []error{err}
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) {
		all = joined.Unwrap()
	}
	for _, e := range all {
		fix := "headgate init"
		var fieldErr *config.FieldError
		switch {
		case errors.Is(e, fs.ErrPermission):
			fix = "run headgate check as root"
		case errors.As(e, &fieldErr) && fieldErr.Place != "":
			fix = "correct " + fieldErr.Place
		}
		r.fail("%v", e).fix(fix)
	}
	r.warn("everything else is checked once the configuration can be read")
	return Report{Lines: r.lines}
}

// finding refers to a line that has been added to the report.
type finding struct {
	checker *checker
	index   int
}

// fix tells the user what to do about the finding.
func (f finding) fix(advice string) {
	if f.checker.isDoctor {
		advice = strings.ReplaceAll(advice, "headgate check", "headgate doctor") // the user ran doctor, and should run that again
	}
	f.checker.lines[f.index].Fix = textfile.OneLine(advice)
}

func (r *checker) add(v Verdict, format string, args ...any) finding {
	r.lines = append(r.lines, Line{Area: r.area, Verdict: v, Message: textfile.OneLine(fmt.Sprintf(format, args...))})
	return finding{checker: r, index: len(r.lines) - 1}
}

func (r *checker) ok(format string, args ...any) { r.add(OK, format, args...) }

func (r *checker) warn(format string, args ...any) finding { return r.add(Warn, format, args...) }

func (r *checker) fail(format string, args ...any) finding { return r.add(Fail, format, args...) }

func (r *checker) systemPath(name string) string { return filepath.Join(r.Host.Root, name) }
