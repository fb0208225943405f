package group_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/test/kit/hosts"
	"headgate/test/kit/product"
	"headgate/vip/grade"
)

// The edge host that holds the virtual IP address (VIP) loses its manifest folder, and therefore misses that a pod has moved.
// Its health grade must drop from Current to Stale, with the unreadable source as the reason. The VIP must move to the up-to-date host.
func TestStaleHostGivesWay(t *testing.T) {
	l := newLab(t, 2)
	staleHost, currentHost := l.hosts[0], l.hosts[1]
	manifestsForPod := func(pod string) []string {
		return []string{product.Service{Name: "moving"}.At(pod), ingress("moving", "moving")}
	}
	l.writeManifests("moving.yaml", manifestsForPod(l.pods[0])...)
	hasGrade := func(want grade.Grade) func(admin.Status) bool {
		return func(s admin.Status) bool { return s.Grade.Grade == want }
	}
	staleHost.Await(t, "it is current", hasGrade(grade.Current))
	l.MoveVIP(staleHost)

	product.Must(t, os.Rename(staleHost.Path("manifests"), staleHost.Path("away")))
	currentHost.Write("moving.yaml", manifestsForPod(l.pods[1])...)
	staleStatus := staleHost.Await(t, "it is stale", hasGrade(grade.Stale))
	if !staleStatus.Grade.Has(grade.SourceUnreadable) || len(staleStatus.Degraded()) == 0 {
		t.Errorf("the stale host says %q and %q", staleStatus.Grade, staleStatus.Degraded())
	}
	// Members lists the other hosts, so Members[0] is the stale host.
	product.Eventually(t, func() error {
		vipStatus, err := vipclient.FetchStatus(t.Context(), vipclient.Paths{Socket: filepath.Join(currentHost.RuntimeDir, "vip", "vip.sock")})
		switch {
		case err != nil:
			return err
		case string(vipStatus.VIPs[0].Owner) != currentHost.Name:
			return fmt.Errorf("the owner is %q", vipStatus.VIPs[0].Owner)
		case vipStatus.Members[0].Grade.Grade != grade.Stale || !vipStatus.Members[0].Grade.Has(grade.SourceUnreadable):
			return fmt.Errorf("the partner shows the stale host as %q", vipStatus.Members[0].Grade)
		}
		return nil
	})
	product.Eventually(t, func() error {
		if got := l.newClient().get(l.Address(hosts.VIP), "moving").Body; got != l.pods[1] {
			return fmt.Errorf("the VIP leads to %q, want the new pod %s", got, l.pods[1])
		}
		return nil
	})

	product.Must(t, os.Rename(staleHost.Path("away"), staleHost.Path("manifests")))
	staleHost.Await(t, "it is current again", hasGrade(grade.Current))
}

// The standby's daemon is stopped, so it would serve outdated routes and allowlists.
func TestADrainRefusesAStaleSuccessor(t *testing.T) {
	l := newLab(t, 2)
	owner, standby := l.hosts[0], l.hosts[1]
	owner.Await(t, "it is current", func(s admin.Status) bool { return s.Grade.Grade == grade.Current })
	l.MoveVIP(owner)
	standby.Stop()
	paths := vipclient.Paths{Socket: filepath.Join(owner.RuntimeDir, "vip", "vip.sock")}
	product.Eventually(t, func() error {
		s, err := vipclient.FetchStatus(t.Context(), paths)
		if err == nil && s.Members[0].Grade.Grade != grade.Stale {
			err = fmt.Errorf("the standby is %q", s.Members[0].Grade)
		}
		return err
	})
	out := owner.Output("drain", "--wait", "0s")
	for _, want := range []string{standby.Name + " is stale", "nothing has changed", "headgate drain --force"} {
		if !strings.Contains(out, want) {
			t.Errorf("drain does not say %q: %s", want, out)
		}
	}
	if s, err := vipclient.FetchStatus(t.Context(), paths); err != nil || s.Draining || string(s.VIPs[0].Owner) != owner.Name {
		t.Errorf("the refused drain has changed something: %+v, %v", s, err)
	}
	if out := owner.Output("drain", "--wait", "0s", "--force"); !strings.Contains(out, "this host owns no VIP") {
		t.Errorf("the forced drain says: %s", out)
	}
}
