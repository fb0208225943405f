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

func (r *checker) checkRemoteMetrics(context.Context) {
	address := r.Config.Metrics.Remote.Address()
	linesBefore := len(r.lines)
	if !address.IsValid() {
		return
	}
	r.checkMetricsAddress(address)
	r.checkMetricsTLSFiles()
	if len(r.lines) == linesBefore {
		r.ok("Prometheus scrapes %s; any firewall must let the addresses in metrics.remote.allow reach it", address)
	}
}

func (r *checker) checkMetricsAddress(address netip.AddrPort) {
	if ip := address.Addr().Unmap().WithZone(""); isForeignAddress(ip) {
		r.warn("no interface has the address %s, so Prometheus cannot scrape this host", ip).
			fix("write an address of this host in metrics.remote.listen")
	}
	bindErr := r.Host.Bind(address)
	if !errors.Is(bindErr, unix.EADDRINUSE) {
		return
	}
	sockets, _ := r.listeningSockets() // checkListeners reports this error
	isDaemon := func(commandLine string) bool { return strings.Contains(commandLine, " run ") }
	// An unknown owner (PID 0) is not reported, because it may be the daemon itself.
	portOwner := holderOf(address, sockets, isDaemon)
	if portOwner != nil && portOwner.pid != 0 && !portOwner.ours {
		r.fail("%s is taken by %s (PID %d), so Prometheus cannot scrape this host", address, portOwner.name, portOwner.pid).
			fix("write another port in metrics.remote.listen")
	}
}

func (r *checker) checkMetricsTLSFiles() {
	remote := r.Config.Metrics.Remote
	daemon, hasDaemonAccount := r.daemonAccount()
	for _, file := range []string{remote.CertificateFile, remote.KeyFile, remote.ClientCAFile} {
		if hasDaemonAccount && file != "" {
			r.checkReadable(daemon, file, "which metrics.remote names")
		}
	}
	switch err := remotemetrics.CheckFiles(remote); {
	case errors.Is(err, fs.ErrPermission):
		r.warn("%v", err).fix("run headgate check as root")
	case err != nil:
		r.fail("%v", err).fix("correct the file, or its path under metrics.remote")
	}
}
