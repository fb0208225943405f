package vipd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/daemon/forwarder"
	users "headgate/internal/account"
	"headgate/internal/statefile"
	"headgate/sync/backend/noderoutes"
	"headgate/vip/addr"
	"headgate/vip/drain"
)

func (p *Process) openRoutes() error {
	vips := p.config.VIP.IPs()
	var err error
	p.routes, err = noderoutes.New(noderoutes.Config{
		File: p.paths.Routes, VIPs: vips, OtherEdgeHosts: p.edgeHosts, LowerPriority: p.reportNetworkFault, IsProxy: newProxyUserCheck(),
		// A closure is needed, because p.services is still nil here.
		ResetForwarded: func(abandoned map[netip.AddrPort]bool) { p.services.ResetConnections(abandoned) },
		Log:            p.log.With("component", "routes"),
	})
	if err != nil {
		return fmt.Errorf("routes to pods: %w", err)
	}
	return nil
}

// newProxyUserCheck returns a function that reports whether nginx may be running under a given user ID. The manager of the routes sometimes
// aborts local TCP connections to pods, and uses this check to leave the connections of other programs alone.
//
// nginx runs as the proxy user that headgate's package creates, or as this process's user if the daemon starts nginx itself. If this
// process is root, any ID is possible, because nginx then chooses its own user.
func newProxyUserCheck() func(uid int) bool {
	self := os.Geteuid()
	const noRootPrefix = ""
	proxy, found := users.Find(noRootPrefix, users.Proxy)
	isRoot := self == 0
	return func(uid int) bool {
		isProxyUser := found && uid == proxy.UID
		return isRoot || uid == self || isProxyUser
	}
}

func (p *Process) edgeHosts() []netip.Addr {
	if p.members == nil {
		return nil
	}
	var list []netip.Addr
	for _, m := range p.members.gossip.Members() {
		list = append(list, m.Address.Addr())
	}
	for _, peer := range p.config.Gossip.Peers {
		if a, err := netip.ParseAddr(peer); err == nil {
			list = append(list, a)
		} else if a, err := netip.ParseAddrPort(peer); err == nil {
			list = append(list, a.Addr())
		}
	}
	return list
}

func (p *Process) reportNetworkFault(ctx context.Context, why string) {
	if p.speaker != nil {
		p.grader.setNetwork(ctx, why)
	}
}

func (p *Process) countRoutes() vipclient.Routes {
	var count vipclient.Routes
	for _, s := range p.routes.Observed().Routes {
		if s.Error == "" {
			count.Installed++
		} else {
			count.Failed++
		}
	}
	return count
}

// RemoveAll removes the VIPs, the routes to pods and the TCP and UDP services from the kernel and from disk, and returns a summary.
// It fails with ErrRunning if the VIP process is running.
func RemoveAll(c config.Config) (string, error) {
	paths := vipclient.PathsOf(c)
	lock, err := lockRuntimeDir(paths)
	if err == nil {
		defer func() { _ = lock.Close() }() // nothing was written
	} else if !errors.Is(err, fs.ErrNotExist) { // Without the runtime folder, there is nothing to lock.
		return "", err
	}
	// Remove the addresses first, because a service address without its rules would expose all ports of the host.
	if err := removeAddresses(paths); err != nil {
		return "", fmt.Errorf("remove the addresses: %w", err)
	}
	count, routesErr := noderoutes.Remove()
	servicesErr := forwarder.Remove(paths)
	if err := errors.Join(routesErr, servicesErr); err != nil {
		return "", err
	}
	if err := statefile.Remove(paths.Routes); err != nil {
		return "", fmt.Errorf("remove the state file of the routes: %w", err)
	}
	return fmt.Sprintf("the addresses of the VIPs and the TCP and UDP services are removed\nroutes to pods removed: %d", count), nil
}

func removeAddresses(paths vipclient.Paths) error {
	if _, err := os.Stat(paths.Dir); errors.Is(err, fs.ErrNotExist) {
		return nil // no VIP process has run since the boot
	}
	draining, err := drain.New(drain.Config{StateFile: paths.FormerVIPs, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer draining.Close()
	return errors.Join(addr.Cleanup(paths.Addresses), addr.Cleanup(paths.Loopback), draining.Clear(), drain.RemoveTunnel())
}
