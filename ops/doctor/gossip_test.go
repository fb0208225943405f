package doctor

import (
	"os"
	"testing"

	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/vip/firewall"
)

// An unreachable host that has never joined the gossip cluster may not be installed yet, so it only gets a warning. It is a failure if
// the host is in the saved list of members.
func TestAnUnreachableHostFailsOnlyIfItHasBeenAMember(t *testing.T) {
	checker := newTestChecker(t, t.TempDir())
	checker.chains = new(firewall.Chains) // no firewall rules; keeps the check from reading the real firewall
	status := gossip.Status{Conditions: []gossip.Condition{
		{Kind: gossip.Unreachable, Peer: "192.0.2.12:7946", Message: "no connection"},
		{Kind: gossip.Unreachable, Peer: "192.0.2.13:7946", Message: "no connection"},
	}}
	checker.reportMembers(t.Context(), status)
	expectFindings(t, checker, "warn 192.0.2.12:7946: …never joined", "warn 192.0.2.13:7946: …never joined")

	checker.Config.StateDir = t.TempDir()
	if err := os.WriteFile(vipclient.PathsOf(checker.Config).Members, []byte(`["192.0.2.12:7946"]`), 0o600); err != nil {
		t.Fatal(err)
	}
	checker.lines = nil
	checker.reportMembers(t.Context(), status)
	expectFindings(t, checker, "fail 192.0.2.12:7946: no connection -> systemctl start", "warn 192.0.2.13:7946: …never joined")
}
