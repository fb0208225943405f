package boot

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/samples"
)

// TestThePackageIsReproducible builds the deb and the rpm a second time, in another folder and with another umask and time zone.
// The files must be identical. The test is not parallel, so that the compiler finishes before the other tests boot their hosts.
func TestThePackageIsReproducible(t *testing.T) {
	rebuilt := baseLab.rebuild(t, newVersion, "umask 077; export TZ=Asia/Tokyo")
	err := shell(t.Context(), "", `cmp "$1" "$2"; cmp "$3" "$4"`,
		baseLab.deb(newVersion), rebuilt.deb(newVersion),
		baseLab.rpm(newVersion), rebuilt.rpm(newVersion))
	if err != nil {
		t.Error(err)
	}
}

// TestVersionIsHigherThanAllReleases checks that dpkg treats the current version as an upgrade from every earlier release.
// It covers tagged and untagged builds of the releases, and current builds both with and without a git checkout.
func TestVersionIsHigherThanAllReleases(t *testing.T) {
	t.Parallel()
	// The lab's copy of the source code is not a git checkout, so the script prints only the release, such as "0.6.0".
	versionWithoutGit, err := exec.CommandContext(t.Context(), filepath.Join(baseLab.source(), "packaging/version.sh")).Output()
	if err != nil {
		t.Fatal(err)
	}
	// Up to 0.6, a build from git had the count of its commits after the "+". Later ones have their commit's time there.
	for _, earlier := range []string{"0.6.0+9999.gffffffffffff", release11.version, string(samples.Previous), oldVersion} {
		for _, version := range []string{newVersion, strings.TrimSpace(string(versionWithoutGit))} {
			if err := shell(t.Context(), "", `dpkg --compare-versions "$1" gt "$2"`, version, earlier); err != nil {
				t.Errorf("%s is not above %s: %v", version, earlier, err)
			}
		}
	}
}

// TestConffilesNeverChange pins the content of the package's configuration files (conffiles). If a new version changed a conffile that
// the administrator has edited, dpkg would stop the upgrade to ask which version to keep.
func TestConffilesNeverChange(t *testing.T) {
	t.Parallel()
	const want = `e5d103a75fc581c3cdca54f8c219dd24e82ce5b044b639eb2a406bcee17f2b3c  etc/logrotate.d/headgate
fb62c152f19cbc93488c349a4c1a81c43fdfe600f861763e315a81b5b2391c1e  etc/needrestart/conf.d/40-headgate.conf
`
	list := exec.CommandContext(t.Context(), "sh", "-ec", `dpkg-deb -R "$0" . && cut -c2- DEBIAN/conffiles | sort | xargs sha256sum`,
		baseLab.deb(newVersion))
	list.Dir = t.TempDir()
	if got, err := list.CombinedOutput(); err != nil || string(got) != want {
		t.Errorf("the conffiles are (%v):\n%swant:\n%sShip other content under another name.", err, got, want)
	}
}

func TestLintianFindsNoError(t *testing.T) {
	t.Parallel()
	out, err := exec.CommandContext(t.Context(), "lintian", "--allow-root", "--fail-on", "error", baseLab.deb(newVersion)).CombinedOutput()
	if err != nil {
		t.Errorf("lintian: %v\n%s", err, out)
	}
}

// TestMaintainerScriptsAreShort keeps the package's install and removal scripts easy to review, because they run as root on users' hosts.
func TestMaintainerScriptsAreShort(t *testing.T) {
	t.Parallel()
	const maxLines = 20
	scripts, err := filepath.Glob("../../../packaging/*/*")
	if err != nil || len(scripts) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, name := range scripts {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if lines := bytes.Count(text, []byte("\n")); lines > maxLines {
			t.Errorf("%s has %d lines, at most %d are wanted", name, lines, maxLines)
		}
		if out, err := exec.CommandContext(t.Context(), "shellcheck", "--shell=sh", "--severity=warning", name).CombinedOutput(); err != nil {
			t.Errorf("shellcheck: %v\n%s", err, out)
		}
	}
}

func TestPackageContainsRequiredFiles(t *testing.T) {
	t.Parallel()
	out, err := exec.CommandContext(t.Context(), "dpkg-deb", "--contents", baseLab.deb(newVersion)).Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{
		"/usr/bin/headgate", "/usr/share/headgate/headgate.yaml", "/usr/lib/systemd/system/headgate.service",
		"/usr/lib/systemd/system/headgate-proxy.service", "/usr/lib/systemd/system/headgate-vip.service",
		"/usr/lib/systemd/system/headgate-stream.service",
		"/usr/share/man/man1/headgate-run.1.gz", "/usr/share/bash-completion/completions/headgate",
		"/usr/share/doc/headgate/rbac.yaml", "/usr/share/doc/headgate/crd.yaml", "/usr/share/doc/headgate/examples/shop.yaml",
		"/usr/share/doc/headgate/third-party-licenses.gz",
		"/usr/share/polkit-1/rules.d/50-headgate.rules", "/etc/logrotate.d/headgate", "/usr/share/headgate/alerts.yaml",
		"/usr/share/headgate/grafana.json",
		"/usr/share/headgate/plugins/ban.lua", "/usr/share/headgate/plugins/ban.test.yaml", "/usr/share/headgate/plugins/crowd.lua",
	} {
		if !strings.Contains(string(out), " ."+file+"\n") {
			t.Errorf("%s is missing", file)
		}
	}
}
