package upgrade

import (
	"crypto/tls"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/config"
	"headgate/test/kit/markdown"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// downgradeSection returns "" if there is no such section, as while a downgrade needs no steps.
func downgradeSection(t *testing.T, release, heading string) string {
	t.Helper()
	_, afterHeading, _ := strings.Cut(string(read(t, "../../../docs/upgrade/from-"+release+".md")), "# "+heading+"\n")
	section, _, _ := strings.Cut(afterHeading, "\n##")
	return section
}

func listedKeys(section string) []string {
	var keys []string
	for _, bullet := range regexp.MustCompile(`(?m)^- .*`).FindAllString(section, -1) {
		for _, match := range regexp.MustCompile("`([a-zA-Z0-9.]+)`").FindAllStringSubmatch(bullet, -1) {
			keys = append(keys, match[1])
		}
	}
	return keys
}

// An older release exits if its configuration has an unknown key, so the downgrade instructions must list every newer key.
// testdata/keys-<release>.txt has the keys that each release knows.
func TestTheDowngradeListsEveryKeyThatTheOlderReleaseRefuses(t *testing.T) {
	var listed []string
	for _, release := range []string{"0.7", "0.6", "0.5", "0.4", "0.3", "0.2"} { // each section adds to the keys of the previous sections
		listed = append(listed, listedKeys(downgradeSection(t, release, "Back to "+release))...)
		known := strings.Fields(string(read(t, "testdata/keys-"+release+".txt")))
		for _, key := range config.Keys() {
			covers := func(entry string) bool { return key.Name == entry || strings.HasPrefix(key.Name, entry+".") }
			if !slices.Contains(known, key.Name) && !slices.ContainsFunc(listed, covers) {
				t.Errorf("release %s refuses %s: list the key in \"Back to %[1]s\" of docs/upgrade/from-%[1]s.md", release, key.Name)
			}
		}
	}
}

// This test runs the manual's script for exporting an ACME certificate before a downgrade, against a sample state folder.
func TestTheDowngradeKeepsTheCertificatesOfACME(t *testing.T) {
	needs.OrSkip(t, needs.Programs("jq"))
	codeBlocks, _ := markdown.Split(downgradeSection(t, "0.2", "Keep the certificates of ACME"))
	if len(codeBlocks) == 0 {
		t.Fatal("from-0.2.md has no script for the certificates")
	}
	state, err := filepath.Abs(release03 + "/state") // the state folder that release 0.3 wrote, with a certificate for acme.example.com
	product.Must(t, err)
	script := strings.NewReplacer("/var/lib/headgate", state, "shop.example.com", "acme.example.com").Replace(codeBlocks[0].Text)
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(cmd.Dir, "tls.crt"), filepath.Join(cmd.Dir, "tls.key"))
	product.Must(t, err)
	product.Must(t, pair.Leaf.VerifyHostname("acme.example.com"))
}
