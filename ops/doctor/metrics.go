package doctor

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/component/remotemetrics"
)

// checkRemoteMetrics checks the address and the TLS files of the optional listener that a remote Prometheus scrapes.
func (r *run) remoteMetrics(context.Context) {
	a := r.Config.Metrics.Remote.Address()
	before := len(r.lines)
	if !a.IsValid() {
		return
	}
	r.scrapeAddress(a)
	r.scrapeFiles()
	if len(r.lines) == before {
		r.ok("%s is for Prometheus; a firewall must open it to metrics.remote.allow", a)
	}
}

// checkMetricsAddress checks that the address is local and its port is free. It searches the interfaces instead of relying on a bind,
// because headgate's packages set ip_nonlocal_bind, which lets a socket bind any address.
func (r *run) scrapeAddress(a netip.AddrPort) {
	ip := a.Addr().Unmap().WithZone("")
	if here, err := own(); err == nil && here[ip] == "" && !ip.IsUnspecified() && !ip.IsLoopback() {
		r.warn("write an address of this host in metrics.remote.listen", "no interface has the address %s, so Prometheus cannot scrape this host", ip)
	}
	if !errors.Is(r.Host.Bind(a), unix.EADDRINUSE) {
		return
	}
	held, _ := r.held() // checkListeners reports this error
	isDaemon := func(commandLine string) bool { return strings.Contains(commandLine, " run ") }
	// An unknown owner (PID 0) is not reported, because it may be the daemon itself.
	if who := holderOf(a, held, isDaemon); who != nil && who.pid != 0 && !who.ours {
		r.fail("write another port in metrics.remote.listen",
			"%s is taken by %s (PID %d), so Prometheus cannot scrape this host", a, who.name, who.pid)
	}
}

func (r *run) scrapeFiles() {
	remote := r.Config.Metrics.Remote
	daemon, packaged := r.daemon()
	for _, file := range []string{remote.CertificateFile, remote.KeyFile, remote.ClientCAFile} {
		if packaged && file != "" {
			r.readable(daemon, file, "which metrics.remote names")
		}
	}
	switch err := remotemetrics.CheckFiles(remote); {
	case errors.Is(err, fs.ErrPermission):
		r.warn("run headgate check as root", "%v", err)
	case err != nil:
		r.fail("correct the file, or its name under metrics.remote", "%v", err)
	}
}
