package arch

import (
	"os"
	"regexp"
	"testing"
)

// With KillMode=process, a stop leaves the TLS child to end by itself. While it runs, userdel refuses to delete its user.
func TestRemovalKillsWhatTheStreamUnitLeaves(t *testing.T) {
	stopsAndKills := regexp.MustCompile(`(?s) stop [^\n]*headgate-stream.*systemctl kill --signal=KILL headgate-stream`)
	for _, name := range []string{"deb/prerm", "rpm/preun"} {
		script, err := os.ReadFile("../../packaging/" + name)
		if err != nil {
			t.Fatal(err)
		}
		if !stopsAndKills.Match(script) {
			t.Errorf("%s does not kill the processes of headgate-stream after its stop", name)
		}
	}
}
