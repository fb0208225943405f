package builds

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/markdown"
	"headgate/test/kit/module"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// smallRelease writes a signed release whose program is a script. The key "other" stays in the user's keyring, like any earlier import.
// The path of the test's own folder is too long for the socket of gpg-agent.
const smallRelease = `export GNUPGHOME=$(mktemp -d) PATH="$PWD/bin:$PATH"
	trap 'gpgconf --kill gpg-agent; rm -r "$GNUPGHOME"' EXIT
	for key in owner other; do gpg -q --batch --passphrase '' --quick-generate-key $key@example.com ed25519 sign never; done
	gpg --armor --export owner@example.com >headgate.asc
	name=headgate_1.0.0+1.g0_darwin_arm64
	pack() { mkdir $name; echo "echo $1" >$name/headgate; tar -czf $name.tar.gz $name; rm -r $name; }
	sum() { sha256sum headgate.asc $name.tar.gz >SHA256SUMS; }
	sign() { gpg --yes --armor --local-user $1@example.com --detach-sign SHA256SUMS; }
	sudo() { "$@"; }
	pack genuine; sum; sign owner
	`

func TestTheManualInstallsOnlyAVerifiedArchive(t *testing.T) {
	needs.OrSkip(t, needs.Programs("gpg", "gpgv", "shasum"))
	root, err := module.Root()
	product.Must(t, err)
	blocks, _ := markdown.Split(product.Read(t, filepath.Join(root, "docs/start/install.md")))
	i := slices.IndexFunc(blocks, func(b markdown.Block) bool { return strings.Contains(b.Text, "SHA256SUMS") })
	if i < 0 {
		t.Fatal("install.md has no commands that verify an archive")
	}
	steps := strings.NewReplacer("VERSION", "1.0.0+1.g0", "/usr/local/bin", "bin").Replace(blocks[i].Text)
	for name, c := range map[string]struct {
		change    string
		isGenuine bool
	}{
		"the release":               {"true", true},
		"beside an earlier archive": {"cp $name.tar.gz headgate_0.7.0_darwin_arm64.tar.gz", true},
		"changed archive":           {"pack changed", false},
		"changed checksums":         {"pack changed; sum", false},
		"signed by another key":     {"pack changed; sum; sign other", false},
		"archive without checksum":  {"sha256sum headgate.asc >SHA256SUMS; sign owner", false},
		"no signature":              {"rm SHA256SUMS.asc", false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			// A user's shell goes on after a command has failed.
			out := shell(t, dir, smallRelease+c.change+"\nset +e; exec 2>&1\n"+steps+"\ntrue")
			_, err := os.Stat(filepath.Join(dir, "bin/headgate"))
			if isInstalled := err == nil; isInstalled != c.isGenuine || c.isGenuine && !strings.HasSuffix(out, "genuine") {
				t.Errorf("installed: %v, want %v. The output is:\n%s", isInstalled, c.isGenuine, out)
			}
		})
	}
}
