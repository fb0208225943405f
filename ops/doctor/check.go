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

// The verdicts. Warn is worth a look and keeps nothing from working; Fail must be fixed.
const (
	OK   Verdict = "ok"
	Warn Verdict = "warn"
	Fail Verdict = "fail"
)

// Line is one check.
type Line struct {
	Area    string  `json:"area"` // "proxy", "listeners", …
	Verdict Verdict `json:"verdict"`
	Message string  `json:"message"`
	// Fix is the command or the edit that fixes it; "" when all is well.
	Fix string `json:"fix,omitempty"`
	// Code is set if the line shows a condition of the running host.
	Code health.Code `json:"code,omitempty"`
}

// Report is everything that was found.
type Report struct {
	Lines []Line `json:"lines"`
}

// Count says how many lines have that verdict.
func (r Report) Count(v Verdict) int {
	n := 0
	for _, l := range r.Lines {
		if l.Verdict == v {
			n++
		}
	}
	return n
}

// Host is what is looked at; This gives the one we run on. Tests hand in folders of their own.
type Host struct {
	// Root stands before every system path (/proc, /etc, …); "" is this host.
	Root string
	// UID is the effective user.
	UID int
	// Bind tries whether a socket can have this address, without listening on it; nil asks the kernel.
	Bind func(netip.AddrPort) error
	// BindUDP is the same for datagrams.
	BindUDP func(netip.AddrPort) error
	// Probe asks the link who has an address; nil does so, which needs CAP_NET_RAW.
	Probe func(ctx context.Context, iface string, ip netip.Addr) (net.HardwareAddr, bool, error)
	// Now is the clock; nil is time.Now.
	Now func() time.Time
}

// This is the host that we run on.
func This() Host { return Host{UID: os.Geteuid()} }

// Subject is what is checked.
type Subject struct {
	Config config.Config
	// File is the configuration file, "" when there is none.
	File string
	// Version is that of this binary.
	Version string
	Host    Host
}

// run collects the lines of one check.
type run struct {
	Subject
	installed *nginxproc.Installation // once it has accepted the configuration
	deep      bool                    // for Doctor
	tried     vipclient.Trial         // zero without a VIP process
	chains    *firewall.Chains        // see firewalls
	chainsErr error
	openings  []firewall.Opening // see hostOpenings
	objects   *snapshot.Snapshot // what protection has read; nil if it could not
	built     *compose.Result    // what protection has built; nil if it could not
	area      string
	lines     []Line

	// askDaemon sets these two. daemonStatus is nil if no daemon responds.
	daemonStatus *admin.Status
	conditions   health.List

	// endpointsOf names the cluster if this run checks only the kubeconfig of a cluster other than the home.
	endpointsOf string
}

// Run checks everything, one area after the other.
func Run(ctx context.Context, s Subject) Report {
	r := start(s)
	r.askDaemon(ctx)
	for _, part := range parts() {
		r.area = part.area
		part.look(r, ctx)
	}
	return Report{Lines: r.lines}
}

func start(s Subject) *run {
	if s.Host.Bind == nil {
		s.Host.Bind = bind
	}
	if s.Host.BindUDP == nil {
		s.Host.BindUDP = bindUDP
	}
	if s.Host.Probe == nil {
		s.Host.Probe = probe
	}
	if s.Host.Now == nil {
		s.Host.Now = time.Now
	}
	return &run{Subject: s}
}

type part struct {
	area string
	look func(*run, context.Context)
}

func parts() []part {
	return []part{
		{"config", (*run).configuration},
		{"proxy", (*run).proxy},
		{"listeners", (*run).listeners},
		{"metrics", (*run).remoteMetrics},
		{"folders", (*run).folders},
		{"limits", (*run).limits},
		{"kubeconfig", (*run).kubeconfig},
		{"clusters", (*run).severalClusters},
		{"manifests", (*run).manifests},
		{"plugins", (*run).plugins},
		{"protection", (*run).protection},
		{"classes", (*run).ingressClasses},
		{"pools", (*run).poolsWithBoth},
		{"dns", (*run).nameServers},
		{"geoip", (*run).countries},
		{"acme", (*run).acmeFiles},
	}
}

// Refused is the report on a configuration that cannot be loaded: a line for each mistake. The rest waits for a
// good one.
func Refused(err error) Report {
	var r run
	r.area = "config"
	all := []error{err}
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) {
		all = joined.Unwrap()
	}
	for _, e := range all {
		fix := "headgate init"
		var field *config.FieldError
		switch {
		case errors.Is(e, fs.ErrPermission):
			fix = "run headgate check as root"
		case errors.As(e, &field) && field.Place != "":
			fix = "correct " + field.Place
		}
		r.fail(fix, "%v", e)
	}
	r.warn("", "everything else is checked once the configuration can be read")
	return Report{Lines: r.lines}
}

func (r *run) add(v Verdict, fix, message string) {
	if r.deep {
		fix = strings.ReplaceAll(fix, "headgate check", "headgate doctor") // the user ran doctor, and should run that again
	}
	r.lines = append(r.lines, Line{Area: r.area, Verdict: v, Message: oneLine(message), Fix: oneLine(fix)})
}

func (r *run) ok(format string, args ...any) { r.add(OK, "", fmt.Sprintf(format, args...)) }

func (r *run) warn(fix, format string, args ...any) { r.add(Warn, fix, fmt.Sprintf(format, args...)) }

func (r *run) fail(fix, format string, args ...any) { r.add(Fail, fix, fmt.Sprintf(format, args...)) }

// path is where a system file lies on the host that is looked at.
func (r *run) path(name string) string { return filepath.Join(r.Host.Root, name) }

func oneLine(text string) string {
	return textfile.Printable(strings.ReplaceAll(strings.TrimSpace(text), "\n", "; "), ' ')
}
