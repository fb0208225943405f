// Package savedrules saves a firewall as administrators do, with "nft list ruleset", and loads it as a booting host does.
package savedrules

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/debian"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
)

// LoadAtBoot saves the ruleset of host, and loads it into a new network namespace, which has no interface but lo. It does that with the
// machine's nft and with that of Debian 13, and returns the path of the file that the former has saved.
func LoadAtBoot(t *testing.T, host *netns.Namespace) string {
	t.Helper()
	needs.OrSkip(t, needs.Programs("nft", "mmdebstrap"))
	tree, err := debian.Tree(t.Context(), debian.Unpacked, "nftables")
	if err != nil {
		t.Fatal(err)
	}
	debian13, err := debian.Command(tree, "usr/sbin/nft")
	if err != nil {
		t.Fatal(err)
	}
	saved := filepath.Join(t.TempDir(), "nftables.conf")
	for _, nft := range []string{strings.Join(debian13, " "), "nft"} {
		if complaints, err := host.Shell(fmt.Sprintf("%s list ruleset >%q", nft, saved)); err != nil || complaints != "" {
			t.Errorf("%s cannot print the ruleset: %v\n%.2000s", nft, err, complaints)
		}
		if text, err := os.ReadFile(saved); err != nil || len(text) == 0 {
			t.Fatalf("%s has saved no rules: %v", nft, err)
		}
		if out, err := netns.New(t).Shell(fmt.Sprintf("%s -f %q", nft, saved)); err != nil {
			t.Errorf("%s cannot load what it has saved: %v\n%.2000s", nft, err, out)
		}
	}
	return saved
}
