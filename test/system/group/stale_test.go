package group_test

import (
	"fmt"
	"os"
	"path/filepath"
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
	stale, current := l.hosts[0], l.hosts[1]
	moving := func(pod string) []string {
		return []string{product.Service{Name: "moving"}.At(pod), ingress("moving", "moving")}
	}
	l.write("moving.yaml", moving(l.pods[0])...)
	hasGrade := func(want grade.Grade) func(admin.Status) bool {
		return func(s admin.Status) bool { return s.Grade.Grade == want }
	}
	stale.Await(t, "it is current", hasGrade(grade.Current))
	l.MoveVIP(stale)

	product.Must(t, os.Rename(stale.Path("manifests"), stale.Path("away")))
	current.Write("moving.yaml", moving(l.pods[1])...)
	own := stale.Await(t, "it is stale", hasGrade(grade.Stale))
	if !own.Grade.Has(grade.Source) || len(own.Degraded()) == 0 {
		t.Errorf("the stale host says %q and %q", own.Grade, own.Degraded())
	}
	product.Eventually(t, func() error {
		s, err := vipclient.Ask(t.Context(), vipclient.Paths{Socket: filepath.Join(current.RuntimeDir, "vip", "vip.sock")})
		switch {
		case err != nil:
			return err
		case string(s.VIPs[0].Owner) != current.Name:
			return fmt.Errorf("the owner is %q", s.VIPs[0].Owner)
		case s.Members[0].Grade.Grade != grade.Stale || !s.Members[0].Grade.Has(grade.Source):
			return fmt.Errorf("the partner shows the stale host as %q", s.Members[0].Grade)
		}
		return nil
	})
	product.Eventually(t, func() error {
		if got := l.newClient().get(l.Address(hosts.VIP), "moving").Body; got != l.pods[1] {
			return fmt.Errorf("the VIP leads to %q, want the new pod %s", got, l.pods[1])
		}
		return nil
	})

	product.Must(t, os.Rename(stale.Path("away"), stale.Path("manifests")))
	stale.Await(t, "it is current again", hasGrade(grade.Current))
}
