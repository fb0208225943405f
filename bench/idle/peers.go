package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/bench/load"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

const peerMetrics = "127.0.0.1:9100"

const keepalivedConfig = `vrrp_instance web {
  interface %s
  virtual_router_id 51
  virtual_ipaddress {
    %s/32
  }
}
`

const haproxyConfig = `global
    nbthread 4
    maxconn 4096
defaults
    mode http
    timeout connect 5s
    timeout client 75s
    timeout server 60s
frontend metrics
    bind ` + peerMetrics + `
    http-request use-service prometheus-exporter
frontend site
    bind :443 ssl crt certificates alpn h2,http/1.1
`

const traefikConfig = `global: {checkNewVersion: false, sendAnonymousUsage: false}
entryPoints: {site: {address: ":443"}, metrics: {address: "` + peerMetrics + `"}}
metrics: {prometheus: {entryPoint: metrics}}
providers: {file: {filename: %q}}
`

// startPeer serves the same site with another proxy and keepalived. Neither watches a cluster, which favors them.
func (r *memoryRun) startPeer(t testing.TB, name string, configure func(t testing.TB, dir string) (command []string)) contender {
	machine := newMachineWithPod(t)
	dir := machine.Dir()
	product.Must(t, os.Mkdir(dir+"/certificates", 0o700))
	for i, chain := range r.chains {
		product.Replace(t, certificateFile(dir, i), string(chain.Certificates)+string(chain.Key))
	}
	product.Replace(t, dir+"/keepalived.conf", fmt.Sprintf(keepalivedConfig, viplab.Interface, viplab.Web4()))
	keepalived := machine.Run(t, "keepalived", "keepalived", "--dont-fork", "--vrrp", "--log-console", "-f", dir+"/keepalived.conf",
		"-p", dir+"/keepalived.pid", "-r", dir+"/vrrp.pid")
	proxy := machine.Run(t, name, configure(t, dir)...)
	probe := newBrowser(machine)
	defer probe.CloseIdleConnections()
	if err := product.Poll(viplab.WaitTimeout, func() error { return browse(t, probe, "h0.test", 1) }); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, proxy.Tail())
	}
	return contender{
		title: name + " with keepalived", keyFormat: strings.ToLower(name) + "_%s_mib", machine: machine,
		scraper: &load.Scraper{Address: peerMetrics, Dial: machine.Namespace.Dial},
		pidsByUnit: func(t testing.TB) [][]int {
			vrrp, err := netns.Children(keepalived.PID())
			if err != nil || len(vrrp) == 0 {
				t.Fatalf("keepalived has no VRRP process: %v\n%s", err, keepalived.Tail())
			}
			return [][]int{append(vrrp, keepalived.PID()), {proxy.PID()}}
		},
	}
}

func certificateFile(dir string, hostname int) string {
	return filepath.Join(dir, "certificates", fmt.Sprintf("h%d.pem", hostname))
}

func configureHAProxy(t testing.TB, dir string) []string {
	var rules, backends strings.Builder
	for i := range siteHostnames {
		for path := range pathsPerHostname {
			fmt.Fprintf(&rules, "    use_backend h%[1]d if { req.hdr(host) -m str h%[1]d.test } { path_beg /p%[2]d }\n", i, path)
		}
		fmt.Fprintf(&backends, "backend h%d\n    server pod %s\n", i, podAddress())
	}
	product.Replace(t, dir+"/haproxy.cfg", haproxyConfig+rules.String()+backends.String())
	return []string{"haproxy", "-db", "-C", dir, "-f", "haproxy.cfg"}
}

func configureTraefik(t testing.TB, dir string) []string {
	const router = "    h%[1]d-%[2]d: {rule: 'Host(`h%[1]d.test`) && PathPrefix(`/p%[2]d`)', service: h%[1]d, entryPoints: [site], tls: {}}\n"
	var routers, services, certificates strings.Builder
	for i := range siteHostnames {
		for path := range pathsPerHostname {
			fmt.Fprintf(&routers, router, i, path)
		}
		fmt.Fprintf(&services, "    h%d: {loadBalancer: {servers: [{url: 'http://%s'}]}}\n", i, podAddress())
		fmt.Fprintf(&certificates, "  - {certFile: %[1]q, keyFile: %[1]q}\n", certificateFile(dir, i))
	}
	product.Replace(t, dir+"/routes.yaml",
		fmt.Sprintf("http:\n  routers:\n%s  services:\n%stls:\n  certificates:\n%s", &routers, &services, &certificates))
	product.Replace(t, dir+"/traefik.yaml", fmt.Sprintf(traefikConfig, dir+"/routes.yaml"))
	traefik, err := exec.LookPath("traefik")
	product.Must(t, err)
	return []string{"env", "GOMAXPROCS=4", privateCopy(t, traefik), "--configFile=" + dir + "/traefik.yaml"}
}
