package main

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
	"headgate/test/kit/flood"
	"headgate/test/kit/hosts"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/testlog"
)

const (
	headgateName     = "headgate"
	haproxyName      = "HAProxy"
	tunedHAProxyName = "HAProxy, tuned"
)

// Each proxy serves three backends:
//   - hung.test does not respond, so requests for it pile up.
//   - healthy.test serves the well-behaved client.
//   - queued.test is a slow pod that may get only podLimit concurrent requests, so the proxy must queue the others.

func (b *bench) startHeadgate(t testing.TB) {
	// This script logs each state change of the VIP, so that failovers can be counted. As with keepalived, its third argument is the new
	// state, such as MASTER. The log is the file notify.log next to the script.
	notify := b.lab.Path("notify")
	product.Must(t, os.WriteFile(notify, []byte("#!/bin/sh\necho \"$3\" >>\"$0.log\"\n"), 0o700))
	// These two strings are YAML for the sections vip and proxy of headgate.yaml.
	b.lab.VIP = fmt.Sprintf("notify: [%q]", notify)
	b.lab.Proxy = fmt.Sprintf("workerProcesses: %d, workerConnections: %d", b.workers, b.opts.connections/b.workers)
	limits := fmt.Sprintf(`headgate.io/max-requests-per-peer: "%d", headgate.io/queue: "200", headgate.io/queue-timeout: 3s`, podLimit)
	application := flood.Application{Name: queuedApp, Backend: b.pod.address, ServiceAnnotations: limits}
	const hostCount, noExtraSettings = 2, ""
	b.pair = b.lab.Start(hostCount, noExtraSettings)
	for _, host := range b.pair {
		host.Write("site.yaml", b.site.Manifests(), application.Manifests())
		load.ScrapeDuring(t, &load.Scraper{Address: host.Metrics, Dial: host.Namespace.Dial})
		// Give nginx the CPU priority that it has under systemd. HAProxy inherits the same priority from this process.
		master := host.Settle(t).Proxy.MasterPID
		for _, pid := range append(product.Children(t, master), master) {
			product.Must(t, stage.SetPriority(pid, stage.HighPriority))
		}
	}
	b.lab.AwaitGroup()
	b.lab.MoveVIP(b.pair[0])
}

func (b *bench) countMovesAndReloads(t testing.TB) (moves, reloads int) {
	if b.pair == nil {
		return 0, 0
	}
	for _, host := range b.pair {
		reloads += int(edge.Reloads(host.Status(t)))
	}
	return strings.Count(product.Read(t, b.lab.Path("notify.log")), "MASTER"), reloads
}

// haproxyConfig gives HAProxy the same capacity and timeouts as headgate. The tuned variant also limits the hung Service to 3/4 of that
// capacity, and each client IP to 7/8.
func (b *bench) haproxyConfig(pemFile string) string {
	// headgate's capacity counts client and backend connections, but HAProxy's maxconn counts only client connections.
	maxconn := b.opts.connections / 2
	var perClientLimit, hungServiceLimit string
	if b.proxy == tunedHAProxyName {
		hungServiceLimit = fmt.Sprint("maxconn ", maxconn*3/4)
		perClientLimit = fmt.Sprint(`stick-table type ip size 1k expire 1m store conn_cur
    tcp-request connection track-sc0 src
    tcp-request connection reject if { sc0_conn_cur gt `, maxconn*7/8, " }")
	}
	global := fmt.Sprintf(`global
    nbthread %d
    maxconn %d
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
`, b.workers, maxconn)
	frontend := fmt.Sprintf(`frontend edge
    bind :80
    bind :443 ssl crt %s alpn h2,http/1.1
    %s
    use_backend %%[req.hdr(host)]
`, pemFile, perClientLimit)
	hungBackend := fmt.Sprintf(`backend hung.test
    timeout queue 10ms
    server pod %s %s
`, b.site.HungAddress, hungServiceLimit)
	healthyBackend := fmt.Sprintf(`backend healthy.test
    server pod %s
`, b.site.HealthyAddress)
	queuedBackend := fmt.Sprintf(`backend queued.test
    timeout queue 3s
    server pod %s maxconn %d
`, b.pod.address, podLimit)
	return global + frontend + hungBackend + healthyBackend + queuedBackend
}

// startHAProxy starts HAProxy on a single host, at the address that headgate would use as its VIP.
func (b *bench) startHAProxy(t testing.TB) {
	certificate := testcert.Issue(nil, "edge", "healthy.test")
	product.Replace(t, b.lab.Path("edge.pem"), string(testcert.CertificatePEM(certificate))+string(testcert.KeyPEM(certificate)))
	product.Replace(t, b.lab.Path("haproxy.cfg"), b.haproxyConfig(b.lab.Path("edge.pem")))
	network := netns.New(t)
	b.lab.LAN.Join(t, network, "eth0", netip.PrefixFrom(b.lab.Address(hosts.VIP), 24))
	log := &testlog.Buffer{}
	cmd := exec.CommandContext(t.Context(), "haproxy", "-db", "-f", b.lab.Path("haproxy.cfg"))
	cmd.Stderr = log
	product.Must(t, network.Start(cmd))
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("HAProxy: %s", log)
		}
	})
}
