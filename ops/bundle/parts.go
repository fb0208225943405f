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

// parts lists the files of a support bundle in reading order. Each has a name, a function that collects its content, and a function
// that removes secrets from it.
func parts() []part {
	return []part{
		{"version.json", func(_ context.Context, g *gathering) ([]byte, error) { return indented(g.Version, nil) }, (*scrubber).text},
		{"host.txt", host, (*scrubber).text},
		{"config.txt", func(_ context.Context, g *gathering) ([]byte, error) {
			return configuration(g.scrubber, g.Config, g.File)
		}, (*scrubber).text},
		{"kubeconfig.txt", kubeconfigs, (*scrubber).text},
		{"doctor.json", func(ctx context.Context, g *gathering) ([]byte, error) { return g.Doctor(ctx) }, (*scrubber).text},
		{"status.json", status, (*scrubber).text},
		{"problems.json", problems, (*scrubber).text},
		{"reload.json", operation("/reload"), (*scrubber).text},
		{"applied.json", applied, (*scrubber).text},
		{"state.json", state, (*scrubber).text},
		{"peers.json", func(ctx context.Context, g *gathering) ([]byte, error) {
			return indented(backends.AskList(ctx, g.Config.RuntimeDir))
		}, (*scrubber).text},
		{"reach.json", operation("/reach"), (*scrubber).text},
		{"clusters.json", clusterList, (*scrubber).text},
		{"gateways.json", gatewayList, (*scrubber).text},
		{"goroutines.txt", func(ctx context.Context, g *gathering) ([]byte, error) {
			return admin.Send(ctx, g.Config.RuntimeDir, admin.Request{Path: "/debug/pprof/goroutine?debug=2"})
		}, (*scrubber).text},
		{"metrics.txt", func(ctx context.Context, g *gathering) ([]byte, error) {
			return metrics(ctx, g.Config.Metrics.Listen)
		}, (*scrubber).text},
		{"vip.json", vipStatus, (*scrubber).text},
		{"gossip.json", gossipStatus, (*scrubber).text},
		{"vip-metrics.txt", vipMetrics, (*scrubber).text},
		{"nginx.conf", nginxConf, (*scrubber).text},
		{"files.txt", files, (*scrubber).text},
		{"network.txt", network, (*scrubber).text},
		{"journal.log", journal, (*scrubber).log},
		{"error.log", func(_ context.Context, g *gathering) ([]byte, error) {
			p := assemble.PathsOf(g.Config)
			if !filepath.IsAbs(p.ErrorLog) {
				return nil, errNone // The log goes to the journal.
			}
			return g.ours(func() ([]byte, error) { return tail(p.ErrorLog) })
		}, (*scrubber).log},
		{"nginx.out", func(_ context.Context, g *gathering) ([]byte, error) {
			if g.Config.Proxy.Mode == config.External {
				return nil, errNone // The output goes to the journal.
			}
			return g.ours(func() ([]byte, error) { return tail(assemble.PathsOf(g.Config).Output) })
		}, (*scrubber).log},
	}
}

// collectFromAPI returns a function that fetches a path of the daemon's admin API.
func operation(path string) func(context.Context, *gathering) ([]byte, error) {
	return func(ctx context.Context, g *gathering) ([]byte, error) {
		var answer json.RawMessage
		err := admin.Call(ctx, g.Config.RuntimeDir, admin.Request{Path: path}, &answer)
		return indented(answer, err)
	}
}

func status(ctx context.Context, g *gathering) ([]byte, error) {
	return indented(admin.Ask(ctx, g.Config.RuntimeDir))
}

func problems(ctx context.Context, g *gathering) ([]byte, error) {
	s, err := admin.Ask(ctx, g.Config.RuntimeDir)
	return indented(s.Problems, err)
}

// collectKubeconfigs summarizes the kubeconfig of each cluster. If one cannot be read, the others are still returned.
func kubeconfigs(_ context.Context, g *gathering) ([]byte, error) {
	paths := g.Config.Kubeconfigs()
	if len(paths) == 0 {
		return nil, errNone
	}
	summaries := make([][]byte, len(paths))
	errs := make([]error, len(paths))
	for i, path := range paths {
		summaries[i], errs[i] = kubeconfigSummary(g.scrubber, path)
	}
	return bytes.Join(summaries, []byte("\n")), errors.Join(errs...)
}

func clusterList(ctx context.Context, g *gathering) ([]byte, error) {
	if len(g.Config.Clusters) == 0 {
		return nil, errNone
	}
	return operation("/clusters")(ctx, g)
}

func gatewayList(ctx context.Context, g *gathering) ([]byte, error) {
	var list gateways.List
	err := admin.Call(ctx, g.Config.RuntimeDir, admin.Request{Method: http.MethodGet, Path: "/gateways"}, &list)
	if err == nil && len(list.Gateways) == 0 {
		return nil, errNone
	}
	return indented(list, err)
}

func vipStatus(ctx context.Context, g *gathering) ([]byte, error) {
	if !g.Config.SharesAddresses() {
		return nil, errNone
	}
	return indented(vipclient.Ask(ctx, vipclient.PathsOf(g.Config)))
}

func gossipStatus(ctx context.Context, g *gathering) ([]byte, error) {
	if !g.Config.SharesAddresses() || len(g.Config.Gossip.Peers) == 0 {
		return nil, errNone
	}
	return indented(gossip.Ask(ctx, vipclient.PathsOf(g.Config).Socket))
}

func vipMetrics(ctx context.Context, g *gathering) ([]byte, error) {
	if !g.Config.SharesAddresses() {
		return nil, errNone
	}
	return metrics(ctx, g.Config.VIP.MetricsListen)
}

// maxFileBytes limits how much is read from a file or a metrics endpoint.
const mostBytes = 16 << 20

// fetchMetrics fetches the Prometheus metrics from a local listen address.
func metrics(ctx context.Context, listen string) ([]byte, error) {
	if listen == "" {
		return nil, errNone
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
	return io.ReadAll(io.LimitReader(res.Body, mostBytes))
}

// readAsDaemonUser calls read with the permissions of the user who owns headgate's folders. That user can write there, and could
// otherwise make root read any file through a symbolic link.
func (g *gathering) ours(read func() ([]byte, error)) (text []byte, err error) {
	err = account.AsOwner(func() error {
		text, err = read()
		return err
	}, g.Config.RuntimeDir, g.Config.StateDir)
	return text, err
}

// readFile reads up to maxFileBytes. O_NONBLOCK keeps it from hanging on a FIFO.
func file(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) //nolint:gosec // the path is fixed or comes from the configuration
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	return io.ReadAll(io.LimitReader(f, mostBytes))
}

// tail reads the end of a log.
func tail(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) //nolint:gosec // the path comes from the configuration
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errNone
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if over := info.Size() - mostBytes; over > 0 {
		if _, err := f.Seek(over, io.SeekStart); err != nil {
			return nil, err
		}
	}
	return io.ReadAll(io.LimitReader(f, mostBytes))
}

// collectJournal returns the recent log of headgate's systemd units, if the host has a journal.
func journal(ctx context.Context, _ *gathering) ([]byte, error) {
	const lines = "20000"
	path, err := exec.LookPath("journalctl")
	if err != nil {
		return nil, errNone
	}
	cmd := exec.CommandContext(ctx, path, "--no-pager", "--quiet", "--utc", "--output=short-iso-precise", "--lines="+lines,
		"--unit=headgate.service", "--unit=headgate-proxy.service", "--unit=headgate-vip.service", "--unit=headgate-stream.service")
	var out, complaint bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &complaint
	if err := cmd.Run(); err != nil {
		return out.Bytes(), fmt.Errorf("read the journal: %w: %s", err, strings.TrimSpace(complaint.String()))
	}
	if out.Len() == 0 {
		return nil, errNone
	}
	return out.Bytes(), nil
}

// collectHostInfo describes the kernel, the distribution, the load and the resource limits.
func host(context.Context, *gathering) ([]byte, error) {
	var b bytes.Buffer
	var name unix.Utsname
	if err := unix.Uname(&name); err == nil {
		fmt.Fprintf(&b, "%s %s %s %s\n", unix.ByteSliceToString(name.Sysname[:]), unix.ByteSliceToString(name.Release[:]),
			unix.ByteSliceToString(name.Version[:]), unix.ByteSliceToString(name.Machine[:]))
	}
	var missing []error
	for _, path := range []string{"/etc/os-release", "/proc/loadavg", "/proc/uptime", "/proc/meminfo", "/proc/net/sockstat", "/proc/self/limits"} {
		text, err := file(path)
		if err != nil {
			missing = append(missing, err)
			continue
		}
		fmt.Fprintf(&b, "\n== %s\n%s", path, text)
	}
	return b.Bytes(), errors.Join(missing...)
}

// listFiles lists headgate's folders with modes, owners and sizes. It omits the contents, which include private keys.
func files(_ context.Context, g *gathering) ([]byte, error) {
	var b bytes.Buffer
	var missing []error
	for _, dir := range []string{filepath.Dir(g.File), g.Config.StateDir, g.Config.RuntimeDir} {
		if dir == "." {
			continue
		}
		fmt.Fprintf(&b, "== %s\n", dir)
		err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil {
				missing = append(missing, err)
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
		missing = append(missing, err)
	}
	return b.Bytes(), errors.Join(missing...)
}

func ownerOf(path string) string {
	var stat unix.Stat_t
	if err := unix.Lstat(path, &stat); err != nil {
		return "?:?"
	}
	return fmt.Sprintf("%d:%d", stat.Uid, stat.Gid)
}

// collectNetwork lists the kernel's links, addresses, routes, routing rules and neighbours.
func network(context.Context, *gathering) ([]byte, error) {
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
	routes, routeErr := netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	b.WriteString("\n== routes\n")
	for _, r := range routes {
		fmt.Fprintf(&b, "%s table %d protocol %d metric %d\n", r, r.Table, r.Protocol, r.Priority)
	}
	rules, ruleErr := netlink.RuleList(netlink.FAMILY_ALL)
	b.WriteString("\n== rules\n")
	for _, r := range rules {
		fmt.Fprintln(&b, r)
	}
	neighbours, neighbourErr := netlink.NeighList(0, netlink.FAMILY_ALL)
	b.WriteString("\n== neighbours\n")
	for _, n := range neighbours {
		fmt.Fprintf(&b, "%s %s %s state %#x\n", names[n.LinkIndex], n.IP, n.HardwareAddr, n.State)
	}
	return b.Bytes(), errors.Join(linkErr, addressErr, routeErr, ruleErr, neighbourErr)
}
