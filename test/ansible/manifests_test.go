package ansible

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/sync/admin"
	"headgate/test/product"
)

func TestTheRoleAppliesManifests(t *testing.T) { releases(t, appliesManifests) }

func appliesManifests(t *testing.T, programs string) {
	g := product.NewGateway(t, "")
	g.Start(binary)
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(20 * time.Millisecond) { // another process gives no signal
		if s, err := admin.Ask(t.Context(), g.RuntimeDir); err == nil && s.Ready {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("the daemon is not ready: %v", err)
		}
	}
	s := newSite(t, "edge1")
	s.programs, s.vars["edge_config_file"] = programs, g.Config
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
