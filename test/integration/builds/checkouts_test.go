package builds

import (
	"strings"
	"testing"
)

func TestMakeWorksInAPathWithASpace(t *testing.T) {
	out := shell(t, t.TempDir(), `git clone -q --depth 1 "$1" 'my src'; cd 'my src'; make test-package PACKAGE=internal/sorted TESTS=.`,
		repositoryURL(t))
	if !strings.Contains(out, "--- PASS") {
		t.Errorf("no test has run:\n%s", out)
	}
}

func TestAnUntrackedFileShowsInTheVersion(t *testing.T) {
	got := shell(t, t.TempDir(), `git clone -q --depth 1 "$1" .; touch cmd/headgate/extra.go; packaging/version.sh`, repositoryURL(t))
	if !strings.HasSuffix(got, ".dirty") {
		t.Errorf("the version is %s", got)
	}
}

// The architecture "none" ends a script early if it wrongly accepts the checkout.
func TestAReleaseThatWouldBeNoUpgradeIsRefused(t *testing.T) {
	const (
		// Git also refuses a clone of another user, but only root could set that up.
		unreadable = `git config core.repositoryformatversion 99; `
		sameSecond = `GIT_COMMITTER_DATE="@$(packaging/version.sh --time) +0000" \
			git -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m rebased; `
		// The path of the test's own folder is too long for the socket of gpg-agent.
		key = `export GNUPGHOME=$(mktemp -d) SIGNING_KEY=$PWD/.git/key.asc
			gpg="gpg -q --batch --pinentry-mode loopback --passphrase right"
			$gpg --quick-generate-key releases@example.com ed25519 sign "$lifetime" 2>/dev/null
			$gpg --armor --export-secret-keys >"$SIGNING_KEY"; gpgconf --kill gpg-agent; rm -r "$GNUPGHOME"; `
		expiringKey = "lifetime=2y; " + key
		lastingKey  = "lifetime=never; " + key
	)
	for name, c := range map[string]struct{ script, want string }{
		"package of an unreadable clone":   {unreadable + "! packaging/build.sh", "git cannot read"},
		"release of an unreadable clone":   {unreadable + "! packaging/release.sh", "git cannot read"},
		"release as old as an earlier one": {sameSecond + "! packaging/release.sh", "is not newer than"},
		"release with a key that expires":  {expiringKey + "! packaging/release.sh", "has an expiry date"},
		"release with a wrong passphrase":  {lastingKey + "! NFPM_PASSPHRASE=wrong packaging/release.sh", "check that NFPM_PASSPHRASE"},
	} {
		t.Run(name, func(t *testing.T) {
			out := shell(t, t.TempDir(), `git clone -q --depth 1 "$1" .; export ARCHES=none; `+c.script+" 2>&1", repositoryURL(t))
			if !strings.Contains(out, c.want) {
				t.Errorf("the output lacks %q:\n%s", c.want, out)
			}
		})
	}
}
