package bundle

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/group/gossip"
	"headgate/internal/account"
	"headgate/ops/backends"
	"headgate/ops/gateways"
	"headgate/sync/assemble"
)

// collectFunc returns the content of one file of the bundle, or errNotApplicable if this host has no such data.
type collectFunc = func(context.Context, *collector) ([]byte, error)

func parts() []part {
	textFile := func(name string, collect collectFunc) part { return part{name, collect, (*scrubber).scrubText} }
	logFile := func(name string, collect collectFunc) part { return part{name, collect, (*scrubber).scrubLog} }
	return []part{
		textFile("version.json", collectVersion),
		textFile("host.txt", collectHostInfo),
		textFile("config.txt", collectConfig),
		textFile("kubeconfig.txt", collectKubeconfigs),
		textFile("doctor.json", collectDoctorReport),
		textFile("status.json", collectStatus),
		textFile("problems.json", collectProblems),
		textFile("reload.json", collectFromAPI("/reload")),
		textFile("applied.json", collectApplied),
		textFile("state.json", collectState),
		textFile("peers.json", collectPeers),
		textFile("reach.json", collectFromAPI("/reach")),
		textFile("clusters.json", collectClusters),
		textFile("gateways.json", collectGateways),
		textFile("goroutines.txt", collectProfile("goroutine?debug=2")),
		textFile("leaked-goroutines.txt", collectProfile("goroutineleak?debug=1")),
		textFile("metrics.txt", collectMetrics),
		textFile("vip.json", collectVIPStatus),
		textFile("gossip.json", collectGossipStatus),
		textFile("vip-metrics.txt", collectVIPMetrics),
		textFile("nginx.conf", collectNginxConf),
		textFile("files.txt", listFiles),
		textFile("network.txt", collectNetwork),
		logFile("journal.log", collectJournal),
		logFile("error.log", collectErrorLog),
		logFile("nginx.out", collectNginxOutput),
	}
}

func collectVersion(_ context.Context, bundler *collector) ([]byte, error) {
	return indentedJSON(bundler.Version, nil)
}

func collectConfig(_ context.Context, bundler *collector) ([]byte, error) {
	return describeConfig(bundler.scrubber, bundler.Config, bundler.File)
}

func collectDoctorReport(ctx context.Context, bundler *collector) ([]byte, error) {
	return bundler.Doctor(ctx)
}

func collectPeers(ctx context.Context, bundler *collector) ([]byte, error) {
	return indentedJSON(backends.FetchList(ctx, bundler.Config.RuntimeDir))
}

func collectProfile(nameAndQuery string) collectFunc {
	return func(ctx context.Context, bundler *collector) ([]byte, error) {
		return admin.Send(ctx, bundler.Config.RuntimeDir, admin.Request{Path: "/debug/pprof/" + nameAndQuery})
	}
}

func collectMetrics(ctx context.Context, bundler *collector) ([]byte, error) {
	return fetchMetrics(ctx, bundler.Config.Metrics.Listen)
}

func collectErrorLog(_ context.Context, bundler *collector) ([]byte, error) {
	errorLog := assemble.PathsOf(bundler.Config).ErrorLog
	if !filepath.IsAbs(errorLog) {
		return nil, errNotApplicable // The log goes to the journal.
	}
	return bundler.readAsDaemonUser(func() ([]byte, error) { return readLogTail(errorLog) })
}

func collectNginxOutput(_ context.Context, bundler *collector) ([]byte, error) {
	if bundler.Config.Proxy.Mode == config.External {
		return nil, errNotApplicable // The output goes to the journal.
	}
	return bundler.readAsDaemonUser(func() ([]byte, error) { return readLogTail(assemble.PathsOf(bundler.Config).Output) })
}

func collectFromAPI(path string) collectFunc {
	return func(ctx context.Context, bundler *collector) ([]byte, error) {
		var response json.RawMessage
		err := admin.Call(ctx, bundler.Config.RuntimeDir, admin.Request{Path: path}, &response)
		return indentedJSON(response, err)
	}
}

func collectStatus(ctx context.Context, bundler *collector) ([]byte, error) {
	return indentedJSON(admin.FetchStatus(ctx, bundler.Config.RuntimeDir))
}

func collectProblems(ctx context.Context, bundler *collector) ([]byte, error) {
	s, err := admin.FetchStatus(ctx, bundler.Config.RuntimeDir)
	return indentedJSON(s.Problems, err)
}

func collectKubeconfigs(_ context.Context, bundler *collector) ([]byte, error) {
	paths := bundler.Config.Kubeconfigs()
	if len(paths) == 0 {
		return nil, errNotApplicable
	}
	summaries := make([][]byte, len(paths))
	errs := make([]error, len(paths))
	for i, path := range paths {
		summaries[i], errs[i] = kubeconfigSummary(bundler.scrubber, path)
	}
	return bytes.Join(summaries, []byte("\n")), errors.Join(errs...)
}

func collectClusters(ctx context.Context, bundler *collector) ([]byte, error) {
	if len(bundler.Config.Clusters) == 0 {
		return nil, errNotApplicable
	}
	return collectFromAPI("/clusters")(ctx, bundler)
}

func collectGateways(ctx context.Context, bundler *collector) ([]byte, error) {
	var list gateways.List
	err := admin.Call(ctx, bundler.Config.RuntimeDir, admin.Request{Method: http.MethodGet, Path: "/gateways"}, &list)
	if err == nil && len(list.Gateways) == 0 {
		return nil, errNotApplicable
	}
	return indentedJSON(list, err)
}

func collectVIPStatus(ctx context.Context, bundler *collector) ([]byte, error) {
	if !bundler.Config.NeedsSpeaker() {
		return nil, errNotApplicable
	}
	return indentedJSON(vipclient.FetchStatus(ctx, vipclient.PathsOf(bundler.Config)))
}

func collectGossipStatus(ctx context.Context, bundler *collector) ([]byte, error) {
	if !bundler.Config.InGroup() {
		return nil, errNotApplicable
	}
	return indentedJSON(gossip.FetchStatus(ctx, vipclient.PathsOf(bundler.Config).Socket))
}

func collectVIPMetrics(ctx context.Context, bundler *collector) ([]byte, error) {
	if !bundler.Config.NeedsSpeaker() {
		return nil, errNotApplicable
	}
	return fetchMetrics(ctx, bundler.Config.VIP.MetricsListen)
}

const maxFileBytes = 16 << 20

func fetchMetrics(ctx context.Context, listen string) ([]byte, error) {
	if listen == "" {
		return nil, errNotApplicable
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+listen+"/metrics", nil)
	if err != nil {
		return nil, fmt.Errorf("ask for metrics: %w", err)
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := client.Do(request)
	if err != nil {
		return nil, fmt.Errorf("ask for metrics: %w", err)
	}
	defer func() { _ = res.Body.Close() }()
	return io.ReadAll(io.LimitReader(res.Body, maxFileBytes))
}

// readAsDaemonUser calls read with the permissions of the user who owns headgate's folders. The bundle is usually written by root. The
// daemon's user can put a symbolic link into those folders, and could otherwise make root read any file.
func (c *collector) readAsDaemonUser(read func() ([]byte, error)) (text []byte, err error) {
	err = account.AsOwner(func() error {
		text, err = read()
		return err
	}, c.Config.RuntimeDir, c.Config.StateDir)
	return text, err
}

// O_NONBLOCK keeps readFile from hanging on a FIFO.
func readFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // the path is fixed or comes from the configuration
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	return io.ReadAll(io.LimitReader(f, maxFileBytes))
}

func readLogTail(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // the path comes from the configuration
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errNotApplicable
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if excess := info.Size() - maxFileBytes; excess > 0 {
		if _, err := f.Seek(excess, io.SeekStart); err != nil {
			return nil, err
		}
	}
	return io.ReadAll(io.LimitReader(f, maxFileBytes))
}

func collectJournal(ctx context.Context, _ *collector) ([]byte, error) {
	const lines = "20000"
	path, err := exec.LookPath("journalctl")
	if err != nil {
		return nil, errNotApplicable
	}
	cmd := exec.CommandContext(ctx, path, "--no-pager", "--quiet", "--utc", "--output=short-iso-precise", "--lines="+lines,
		"--unit=headgate.service", "--unit=headgate-proxy.service", "--unit=headgate-vip.service", "--unit=headgate-stream.service")
	var out, stderr bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return out.Bytes(), fmt.Errorf("read the journal: %w: %s", err, strings.TrimSpace(stderr.String()))
	}
	if out.Len() == 0 {
		return nil, errNotApplicable
	}
	return out.Bytes(), nil
}

func collectHostInfo(context.Context, *collector) ([]byte, error) {
	var b bytes.Buffer
	var name unix.Utsname
	if err := unix.Uname(&name); err == nil {
		fmt.Fprintf(&b, "%s %s %s %s\n", unix.ByteSliceToString(name.Sysname[:]), unix.ByteSliceToString(name.Release[:]),
			unix.ByteSliceToString(name.Version[:]), unix.ByteSliceToString(name.Machine[:]))
	}
	var errs []error
	for _, path := range []string{
		"/etc/os-release", "/proc/loadavg", "/proc/uptime", "/proc/meminfo", "/proc/net/sockstat", "/proc/self/limits",
	} {
		text, err := readFile(path)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		fmt.Fprintf(&b, "\n== %s\n%s", path, text)
	}
	return b.Bytes(), errors.Join(errs...)
}

// The contents are omitted, because they include private keys.
func listFiles(_ context.Context, bundler *collector) ([]byte, error) {
	var b bytes.Buffer
	var errs []error
	for _, dir := range []string{filepath.Dir(bundler.File), bundler.Config.StateDir, bundler.Config.RuntimeDir} {
		if dir == "." {
			continue
		}
		fmt.Fprintf(&b, "== %s\n", dir)
		err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil {
				errs = append(errs, err)
				return nil
			}
			if entry.IsDir() && entry.Name() == "lua" {
				return fs.SkipDir // hundreds of files that depend only on the release
			}
			info, err := os.Lstat(path)
			if err != nil {
				return nil //nolint:nilerr // the file was deleted in the meantime
			}
			fmt.Fprintf(&b, "%s %s %10d %s %s\n", info.Mode(), ownerOf(path), info.Size(), info.ModTime().UTC().Format("2006-01-02T15:04:05Z"), path)
			return nil
		})
		errs = append(errs, err)
	}
	return b.Bytes(), errors.Join(errs...)
}

func ownerOf(path string) string {
	var stat unix.Stat_t
	if err := unix.Lstat(path, &stat); err != nil {
		return "?:?"
	}
	return fmt.Sprintf("%d:%d", stat.Uid, stat.Gid)
}

func collectNetwork(context.Context, *collector) ([]byte, error) {
	var b bytes.Buffer
	links, linkErr := netlink.LinkList()
	names := map[int]string{}
	b.WriteString("== links\n")
	for _, l := range links {
		a := l.Attrs()
		names[a.Index] = a.Name
		fmt.Fprintf(&b, "%d %s %s %s mtu %d %s %s\n", a.Index, a.Name, l.Type(), a.HardwareAddr, a.MTU, a.OperState, a.Flags)
	}
	addresses, addressErr := netlink.AddrList(nil, netlink.FAMILY_ALL)
	b.WriteString("\n== addresses\n")
	for _, a := range addresses {
		fmt.Fprintf(&b, "%s %s flags %#x valid %d\n", names[a.LinkIndex], a.IPNet, a.Flags, a.ValidLft)
	}
	allTables := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	routes, routeErr := netlink.RouteListFiltered(netlink.FAMILY_ALL, allTables, netlink.RT_FILTER_TABLE)
	b.WriteString("\n== routes\n")
	for _, r := range routes {
		fmt.Fprintf(&b, "%s table %d protocol %d metric %d\n", r, r.Table, r.Protocol, r.Priority)
	}
	rules, ruleErr := netlink.RuleList(netlink.FAMILY_ALL)
	b.WriteString("\n== rules\n")
	for _, r := range rules {
		fmt.Fprintln(&b, r)
	}
	const allLinks = 0
	neighbours, neighbourErr := netlink.NeighList(allLinks, netlink.FAMILY_ALL)
	b.WriteString("\n== neighbours\n")
	for _, n := range neighbours {
		fmt.Fprintf(&b, "%s %s %s state %#x\n", names[n.LinkIndex], n.IP, n.HardwareAddr, n.State)
	}
	return b.Bytes(), errors.Join(linkErr, addressErr, routeErr, ruleErr, neighbourErr)
}
