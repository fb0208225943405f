package ansible

import (
	"path/filepath"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/test/kit/product"
)

// The Ansible role applies the Kubernetes manifests in edge_manifests to a running gateway. The first run reports one change.
// The second run reports none, and fails on an added manifest with invalid YAML. Neither run may print the content of the Secret.
func TestTheRoleAppliesManifests(t *testing.T) {
	g := product.NewGateway(t, "")
	g.Start()
	s := newSite(t, "edge1")
	s.vars["edge_config_file"] = g.Config
	write(t, filepath.Join(s.dir, "ready.yml"), strings.Replace(onlyConfigure, "configure", "ready", 1))
	s.succeeds(s.play("ready.yml"))
	write(t, filepath.Join(s.dir, "apply.yml"), strings.Replace(onlyConfigure, "configure", "manifests", 1))
	manifests := []map[string]string{
		{"name": "users", "content": "apiVersion: v1\nkind: Secret\nmetadata: {name: users}\nstringData: {auth: sesame}"},
		{"name": "gone", "state": "absent"},
	}
	s.vars["edge_manifests"] = manifests
	first := s.play("apply.yml", "-vv")
	s.succeeds(first)
	s.vars["edge_manifests"] = append(manifests, map[string]string{"name": "broken", "content": "a: ["})
	second := s.play("apply.yml", "-vv")
	s.saysWhy(second, "this is not YAML")
	for want, r := range map[string]run{"1": first, "0": second} {
		if changed, _ := s.count(r, "edge1"); changed != want || strings.Contains(r.text, "sesame") {
			t.Errorf("want %s changes and no secret:\n%s", want, r.text)
		}
	}
}

// The host has a virtual IP address (VIP) configured, but the process that manages VIPs is not started. The role's readiness check
// must fail.
func TestTheRoleFailsOnAHostThatDoesNotServe(t *testing.T) {
	g := product.NewGateway(t, "vip: {interface: lo, addresses: [192.0.2.10]}")
	g.Start()
	awaitReady(t, g.RuntimeDir)
	s := newSite(t, "edge1")
	s.vars["edge_config_file"], s.vars["edge_wait_seconds"] = g.Config, 1
	write(t, filepath.Join(s.dir, "ready.yml"), strings.Replace(onlyConfigure, "configure", "ready", 1))
	s.saysWhy(s.play("ready.yml"), "the VIP process does not answer")
}

// awaitReady waits until the daemon reports that the proxy serves traffic. It does not wait for a healthy status, because a host with
// VIPs stays degraded while its VIP process is not running.
func awaitReady(t *testing.T, runtimeDir string) {
	t.Helper()
	product.Until(t, "the daemon is ready", func() bool {
		s, err := admin.Ask(t.Context(), runtimeDir)
		return err == nil && s.Ready
	})
}
