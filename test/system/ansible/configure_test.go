package ansible

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"headgate/test/kit/product"
)

// configurePlaybook runs only the tasks of headgate's Ansible role that write the configuration.
const configurePlaybook = `- hosts: edge
  gather_facts: false
  tasks:
    - ansible.builtin.include_role: {name: headgate.edge.edge, tasks_from: configure}
`

const (
	gossipKey    = "c2VjcmV0LWtleS1vZi10aGUtdGVzdC0wMTIzNDU2Nzg="
	apiToken     = "token-of-the-test"
	bgpPassword  = "password-of-the-router"
	metricsToken = "with-which-prometheus-scrapes-in-the-test"
)

func newProductionInventory(t *testing.T) *controlNode {
	t.Helper()
	node := newControlNode(t, "edge1", "edge2")
	writeFile(t, filepath.Join(node.dir, "configure.yml"), configurePlaybook)
	for key, value := range map[string]any{
		"edge_directory":  filepath.Join(node.dir, "{{ inventory_hostname }}"),
		"edge_gossip_key": gossipKey, "edge_interface": "eth0", "edge_vips": []string{"192.0.2.10", "2001:db8::10"},
		"edge_priority":   "{{ 150 if inventory_hostname == 'edge1' else 100 }}",
		"edge_api_server": "https://10.0.0.1:6443", "edge_api_ca": "-----BEGIN CERTIFICATE-----\n", "edge_api_token": apiToken,
		"edge_dashboard_tokens": []map[string]string{{"name": "ci", "role": "admin", "sha256": "{{ edge_api_token | hash('sha256') }}"}},
		"edge_config": map[string]any{
			"publish": map[string]any{"addresses": []string{"192.0.2.10"}}, "maxBodySize": "8MiB", "hsts": map[string]any{"enabled": false},
		},
	} {
		node.vars[key] = value
	}
	for _, h := range node.hosts {
		if err := os.Mkdir(filepath.Join(node.dir, h), 0o755); err != nil { // the same mode as /etc/headgate
			t.Fatal(err)
		}
	}
	return node
}

func (n *controlNode) addBGP() {
	file := filepath.Join(n.dir, "edge1", "bgp.password")
	n.vars["edge_bgp_passwords"] = map[string]string{file: bgpPassword}
	n.vars["edge_bgp"] = map[string]any{
		"asn": 64512, "peers": []map[string]any{{"address": "192.0.2.1", "asn": 64500, "passwordFile": file}},
		"advertisements": []map[string]any{{"from": "all"}},
	}
}

// The role runs three times: as a dry run, for real, and again to check that it is idempotent. Its output must contain no secret.
func TestRoleWritesValidConfig(t *testing.T) {
	node := newProductionInventory(t)
	node.vars["edge_metrics_listen"] = "0.0.0.0:9789"
	node.vars["edge_metrics_allow"] = []string{"10.0.0.0/24"}
	node.vars["edge_metrics_token"] = metricsToken
	node.vars["edge_metrics_ingress_nginx"] = true
	node.addBGP()
	const dnsToken = "token-of-the-dns-provider"
	dnsFile := filepath.Join(node.dir, "edge1", "dns.env")
	node.vars["edge_acme_credentials"] = map[string]string{dnsFile: "HETZNER_Token=" + dnsToken}
	const greenToken = "token-of-the-green-cluster"
	node.vars["edge_clusters"] = []map[string]any{{"name": "blue", "home": true}, {"name": "green", "namespaces": []string{"*"}}}
	node.vars["edge_cluster_kubeconfigs"] = map[string]string{"green": "users: [{name: u, user: {token: " + greenToken + "}}]"}
	dryRun := node.runPlaybook("configure.yml", "--limit", "edge1", "--check", "--diff")
	node.requireSuccess(dryRun)
	if left, _ := os.ReadDir(filepath.Join(node.dir, "edge1")); len(left) != 0 {
		t.Errorf("a dry run wrote %v", left)
	}
	realRun := node.runPlaybook("configure.yml", "--limit", "edge1", "--diff", "-vvv")
	node.requireSuccess(realRun)
	for _, secret := range []string{gossipKey, apiToken, metricsToken, bgpPassword, dnsToken, greenToken} {
		if strings.Contains(dryRun.output+realRun.output, secret) {
			t.Errorf("the output shows %q:\n%s", secret, realRun.output)
		}
	}
	node.assertConfigValid("edge1")
	written := product.Read(t, filepath.Join(node.dir, "edge1", "headgate.yaml"))
	for _, part := range []string{
		"0.0.0.0:9789", "ingressNginx: true", "name: ci", "asn: 64500", "priority: 150",
		fmt.Sprintf("%x", sha256.Sum256([]byte(metricsToken))),
	} {
		if !strings.Contains(written, part) {
			t.Errorf("no %q in:\n%s", part, written)
		}
	}
	node.assertFileModes(map[string]os.FileMode{"green.kubeconfig": 0o640})
	node.assertFileModes(map[string]os.FileMode{
		"headgate.yaml": 0o644, "kubeconfig": 0o640, "gossip.key": 0o640, "bgp.password": 0o640, "dns.env": 0o640,
	})
	if got := product.Read(t, dnsFile); got != "HETZNER_Token="+dnsToken+"\n" {
		t.Errorf("dns.env holds %q", got)
	}

	repeatedRun := node.runPlaybook("configure.yml", "--limit", "edge1")
	node.requireSuccess(repeatedRun)
	if changed, _ := node.taskCounts(repeatedRun, "edge1"); changed != "0" {
		t.Errorf("the second run changes %s tasks, want 0\n%s", changed, repeatedRun.output)
	}
}

// A host can load-balance the API servers of a cluster that is not installed yet, so the role must work without cluster credentials.
func TestTheRoleBalancesAControlPlaneBeforeItExists(t *testing.T) {
	node := newProductionInventory(t)
	delete(node.vars, "edge_api_server")
	delete(node.vars, "edge_vips")
	node.vars["edge_control_plane"] = map[string]any{"address": "192.0.2.9", "nodes": []string{"192.0.2.21"}, "extraPorts": []int{9345}}
	node.requireSuccess(node.runPlaybook("configure.yml", "--limit", "edge1"))
	node.assertConfigValid("edge1")
	written := product.Read(t, filepath.Join(node.dir, "edge1", "headgate.yaml"))
	for _, part := range []string{"standalone: true", "address: 192.0.2.9", "9345", "members:"} {
		if !strings.Contains(written, part) {
			t.Errorf("no %q in:\n%s", part, written)
		}
	}
}

func TestTheRoleFormsAGroupWithoutVIPs(t *testing.T) {
	node := newProductionInventory(t)
	delete(node.vars, "edge_vips")
	node.vars["edge_peers"] = []string{"10.99.0.1", "10.99.0.2"}
	node.vars["edge_config"] = map[string]any{"publish": map[string]any{"hosts": []string{"edge1=198.51.100.10", "edge2=192.0.2.20"}}}
	node.requireSuccess(node.runPlaybook("configure.yml", "--limit", "edge1"))
	node.assertConfigValid("edge1")
	written := product.Read(t, filepath.Join(node.dir, "edge1", "headgate.yaml"))
	if !strings.Contains(written, "10.99.0.2") || strings.Contains(written, "vip:") {
		t.Errorf("want members and no VIP in:\n%s", written)
	}
	node.assertFileModes(map[string]os.FileMode{"gossip.key": 0o640})
}

// assertConfigValid checks a host's headgate.yaml with the real binary. `headgate rbac` must succeed, which shows that the file loads.
// `headgate check` must report no failure in the area "config". Its other areas are ignored.
func (n *controlNode) assertConfigValid(host string) {
	n.t.Helper()
	file := filepath.Join(n.dir, host, "headgate.yaml")
	if out, err := exec.CommandContext(n.t.Context(), binary, "rbac", "--config", file).CombinedOutput(); err != nil {
		n.t.Errorf("%v\n%s", err, out)
	}
	// The command contacts the configured API server and name servers, so it gets an empty network namespace.
	isolated := []string{"--user", "--map-current-user", "--net", binary, "check", "--config", file, "-o", "json"}
	out, err := exec.CommandContext(n.t.Context(), "unshare", isolated...).Output()
	// The command may exit with an error because of the other areas. Only a failure to start it is fatal.
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		n.t.Fatal(err)
	}
	var report struct {
		Lines []struct{ Area, Verdict, Message string }
	}
	if err := json.Unmarshal(out, &report); err != nil {
		n.t.Fatalf("%v\n%s", err, out)
	}
	sawConfigArea := false
	for _, line := range report.Lines {
		if line.Area == "config" {
			sawConfigArea = true
			if line.Verdict == "fail" {
				n.t.Errorf("check: %s", line.Message)
			}
		}
	}
	if !sawConfigArea {
		n.t.Errorf("check says nothing of the configuration:\n%s", out)
	}
}

func (n *controlNode) assertFileModes(want map[string]os.FileMode) {
	n.t.Helper()
	for name, mode := range want {
		info, err := os.Stat(filepath.Join(n.dir, "edge1", name))
		if err != nil {
			n.t.Error(err)
		} else if info.Mode().Perm() != mode {
			n.t.Errorf("%s has mode %04o, want %04o", name, info.Mode().Perm(), mode)
		}
	}
}

// The role must restart as little as possible. The daemon reloads a changed setting if it can. The unit headgate-vip restarts only for
// its own settings, because its restart moves the VIPs to another host. An invalid configuration must never replace a valid one.
func TestConfigChangeRestartsOnlyAffectedUnits(t *testing.T) {
	node := newProductionInventory(t)
	file := filepath.Join(node.dir, "edge1", "headgate.yaml")
	setConfigKey := node.configureLocalDaemon()
	node.requireSuccess(node.runPlaybook("configure.yml", "--limit", "edge1"))
	if got := node.takeRestartedUnits(); got != "" {
		t.Errorf("units that do not run are restarted: %q", got)
	}
	node.runDaemon(file)

	runRole := func(change, wantRestarted string) {
		t.Helper()
		node.requireSuccess(node.runPlaybook("configure.yml", "--limit", "edge1"))
		if got := node.takeRestartedUnits(); got != wantRestarted {
			t.Errorf("%s restarts %q, want %q", change, got, wantRestarted)
		}
	}
	setConfigKey("maxBodySize", "9MiB")
	runRole("a key that the daemon can reload", "")
	// If the role has reloaded the daemon, another reload finds nothing to change.
	if out, err := exec.CommandContext(t.Context(), binary, "reload", "--dry-run", "--config", file).CombinedOutput(); err != nil ||
		string(out) != "nothing changed\n" {
		t.Errorf("the role did not reload the daemon: %v\n%s", err, out)
	}
	setConfigKey("metrics", map[string]any{"listen": product.FreeAddress(t)})
	runRole("a key that the daemon reads only at startup", "headgate")
	// The fake systemctl has not really restarted the daemon. Restore the value with which the daemon runs, or each of the following runs
	// would want to restart it again.
	setConfigKey("metrics", map[string]any{"listen": ""})

	node.addBGP()
	runRole("a change from ARP to BGP", "headgate-vip")
	setConfigKey("vip", map[string]any{"priority": 90})
	runRole("a key of the VIP process", "headgate-vip")
	node.vars["edge_gossip_key"] = "YW5vdGhlci1zZWNyZXQta2V5LW9mLXRoZS10ZXN0LTAxMjM0NTY="
	runRole("a new gossip key", "headgate-vip")

	validConfig, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	// The runs were limited to edge1, but edge2 must still be listed as a member of the group.
	if !strings.Contains(string(validConfig), "- edge2") {
		t.Errorf("with --limit the other host is no peer any more:\n%s", validConfig)
	}
	setConfigKey("maxBodysize", "9MiB") // misspelled on purpose
	node.assertFailsWith(node.runPlaybook("configure.yml", "--limit", "edge1"), "maxBodysize")
	if now, _ := os.ReadFile(file); string(now) != string(validConfig) {
		t.Errorf("a refused configuration was written:\n%s", now)
	}
	if got := node.takeRestartedUnits(); got != "" {
		t.Errorf("a refused configuration restarts %q", got)
	}
}

func TestARefusedReloadStopsTheRunAndRestoresTheFile(t *testing.T) {
	node := newProductionInventory(t)
	writeFile(t, filepath.Join(node.dir, "configure.yml"),
		strings.Replace(configurePlaybook, "  tasks:", "  serial: 1\n  max_fail_percentage: 0\n  tasks:", 1))
	file := filepath.Join(node.dir, "edge1", "headgate.yaml")
	setConfigKey := node.configureLocalDaemon()
	writeFile(t, filepath.Join(node.dir, "manifests", "shop.yaml"), `
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: headgate}, spec: {controller: headgate.io/ingress}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {ingressClassName: headgate, defaultBackend: {service: {name: web, port: {number: 80}}}}
`)
	node.requireSuccess(node.runPlaybook("configure.yml", "--limit", "edge1"))
	node.runDaemon(file)
	previous := product.Read(t, file)

	setConfigKey("policies", []map[string]string{{"use": "platform/typo"}})
	node.assertFailsWith(node.runPlaybook("configure.yml"), "there is no EdgePolicy platform/typo")
	if got := product.Read(t, file); got != previous {
		t.Errorf("the refused file has stayed:\n%s", got)
	}
	if written, _ := os.ReadDir(filepath.Join(node.dir, "edge2")); len(written) != 0 {
		t.Errorf("the run has gone on to the second host, and has written %v", written)
	}

	node.vars["edge_reload_force"] = true
	forced := node.runPlaybook("configure.yml", "--limit", "edge1")
	node.requireSuccess(forced)
	if !strings.Contains(forced.output, "of Ingress default/web") || !strings.Contains(product.Read(t, file), "platform/typo") {
		t.Errorf("the forced run has not applied the file and listed the closed route:\n%s", forced.output)
	}
}

func (n *controlNode) configureLocalDaemon() (set func(key string, value any)) {
	n.t.Helper()
	manifests := filepath.Join(n.dir, "manifests")
	if err := os.Mkdir(manifests, 0o755); err != nil {
		n.t.Fatal(err)
	}
	shortDir, err := os.MkdirTemp("", "ha") // t.TempDir is too long for the paths of unix sockets
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = os.RemoveAll(shortDir) })
	if err := os.Chmod(shortDir, 0o711); err != nil { // nginx's workers run as another user and must traverse it
		n.t.Fatal(err)
	}
	n.vars["edge_api_server"] = ""
	settings := map[string]any{
		"manifests": []string{manifests}, "status": map[string]any{"enabled": false}, "metrics": map[string]any{"listen": ""},
		"listeners": map[string]any{"http": []string{product.FreeAddress(n.t)}, "https": []string{}},
		"proxy":     map[string]any{"mode": "managed", "stopWithDaemon": true, "workerProcesses": 1},
		"stateDir":  filepath.Join(shortDir, "state"), "runtimeDir": filepath.Join(shortDir, "run"),
	}
	n.vars["edge_config"] = settings
	return func(key string, value any) { settings[key] = value }
}

func (n *controlNode) runDaemon(file string) {
	n.t.Helper()
	var log bytes.Buffer
	daemon := exec.Command(binary, "run", "--config", file) // stopped by SIGTERM below, so that it stops nginx too
	daemon.Stdout, daemon.Stderr = &log, &log
	if err := daemon.Start(); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() {
		_ = daemon.Process.Signal(syscall.SIGTERM)
		_ = daemon.Wait()
		if n.t.Failed() {
			n.t.Logf("the daemon:\n%s", log.String())
		}
	})
	settings := n.vars["edge_config"].(map[string]any)
	awaitReady(n.t, settings["runtimeDir"].(string))
	writeFile(n.t, filepath.Join(n.dir, "running"), "")
}

// Each case is one host of the inventory, so that a single playbook run checks all cases. Only the host "good" has valid variables.
func TestRoleExplainsInvalidVariables(t *testing.T) {
	cases := map[string]struct {
		vars        map[string]any
		wantMessage string
	}{
		"nothing": {map[string]any{}, "Nothing to serve"},
		"token":   {map[string]any{"edge_api_server": "https://10.0.0.1:6443"}, "edge_api_server needs edge_api_ca and edge_api_token"},
		"iface": {
			map[string]any{"edge_kubeconfig": "x", "edge_vips": []string{"192.0.2.10"}, "edge_gossip_key": "x"}, "edge_vips needs edge_interface",
		},
		"key": {
			map[string]any{"edge_kubeconfig": "x", "edge_vips": []string{"192.0.2.10"}, "edge_interface": "eth0"}, "need edge_gossip_key",
		},
		"checksum": {map[string]any{"edge_kubeconfig": "x", "edge_package": "https://example.com/x.deb"}, "needs edge_package_checksum"},
		"http":     {map[string]any{"edge_kubeconfig": "x", "edge_package": "http://example.com/x.deb"}, "write https://"},
		"good":     {map[string]any{"edge_config": map[string]any{"manifests": []string{"/srv"}}}, ""},
	}
	var hosts []string
	for name := range cases {
		hosts = append(hosts, name)
	}
	node := newControlNode(t, hosts...)
	if err := os.Mkdir(filepath.Join(node.dir, "host_vars"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, c := range cases {
		text, err := json.Marshal(c.vars)
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(node.dir, "host_vars", name+".json"), string(text))
	}
	writeFile(t, filepath.Join(node.dir, "variables.yml"), strings.ReplaceAll(configurePlaybook, "configure", "variables"))
	result := node.runPlaybook("variables.yml")
	for name, c := range cases {
		_, failed := node.taskCounts(result, name)
		hasFailed := failed != "0"
		wantFailure := c.wantMessage != ""
		if hasFailed != wantFailure {
			t.Errorf("%s: %s failed tasks", name, failed)
		}
		if !strings.Contains(result.output, c.wantMessage) {
			t.Errorf("%s: the output does not say %q", name, c.wantMessage)
		}
	}
	if t.Failed() {
		t.Log(result.output)
	}
}
