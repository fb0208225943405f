// Package builds builds the last commit in each ordinary way, and checks the version that the result reports.
package builds

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/module"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

func shell(t *testing.T, dir, script string, arguments ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", append([]string{"-ec", script, "sh"}, arguments...)...)
	cmd.Dir = dir
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

func repositoryURL(t *testing.T) string {
	t.Helper()
	root, err := module.Root()
	product.Must(t, err)
	needs.OrSkip(t, needs.Programs("git", "make", "dpkg"), needs.File(filepath.Join(root, ".git"), "git clone"))
	return "file://" + root
}

// Each script starts in an empty folder, gets the repository's URL and a folder for its result, and leaves the program there.
func TestEveryWayToBuildGivesTheSameVersion(t *testing.T) {
	url := repositoryURL(t)
	const (
		clone   = `git clone -q "$1" src; cd src; `
		shallow = `git clone -q --depth 1 "$1" src; cd src; `
		archive = `git clone -q --depth 1 "$1" clone; mkdir src; git -C clone archive HEAD | tar -x -C src; rm -rf clone; cd src; `
		build   = `make build; cp bin/headgate "$2"`
		// go-env.sh only lets the build use the cache. Go's own default for -buildvcs is restored.
		install = `GOBIN=$2 scripts/go-env.sh go install -buildvcs=auto ./cmd/headgate`
		pack    = `make package ARCHES=$(go env GOHOSTARCH) PACKAGERS=deb; dpkg-deb -x dist/*.deb root; cp root/usr/bin/headgate "$2"
			"$2/headgate" --version | grep -F " $(dpkg-deb --field dist/*.deb Version) "`
	)
	want := shell(t, t.TempDir(), shallow+`echo "$(head -n 1 cmd/headgate/cli/release.txt)+$(git log -1 --format=%ct).g$(
		git rev-parse HEAD | cut -c1-12)"`, url)
	for name, script := range map[string]string{
		"full clone":               clone + build,
		"shallow clone":            shallow + build,
		"package of an archive":    archive + pack,
		"go install in a clone":    shallow + install,
		"go install of an archive": archive + install,
	} {
		t.Run(name, func(t *testing.T) {
			source, result := t.TempDir(), t.TempDir()
			shell(t, source, script, url, result)
			shell(t, source, `cp -r src/examples/quickstart "$1"`, result)
			product.Must(t, os.RemoveAll(source))

			if got := shell(t, result, "./headgate --version"); !strings.HasPrefix(got, "headgate "+want+" ") {
				t.Errorf("got %q, want the version %s", got, want)
			}
			if conf := shell(t, result, "./headgate crd; ./headgate lint quickstart"); !strings.Contains(conf, "EdgePolicy") {
				t.Errorf("the program prints no CRD:\n%s", conf)
			}
		})
	}
}

func TestALaterCommitIsAnUpgrade(t *testing.T) {
	dir := t.TempDir()
	earlier := shell(t, dir, `git clone -q "$1" full; full/packaging/version.sh`, repositoryURL(t))
	later := shell(t, dir, `GIT_COMMITTER_DATE="@$(($(full/packaging/version.sh --time) + 1)) +0000" \
			git -C full -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m later
		git clone -q --depth 1 "file://$PWD/full" shallow; shallow/packaging/version.sh`)
	if !regexp.MustCompile(`^\d+\.\d+\.\d+\+\d+\.g[0-9a-f]{12}$`).MatchString(later) {
		t.Errorf("the version is %q", later)
	}
	for _, lower := range []string{earlier, "0.6.0+3369.gc57e4958f1c7", "0.7.0+1799071611.g6cf5b8439071"} {
		shell(t, dir, `dpkg --compare-versions "$1" gt "$2" || { echo "$1 is not above $2"; exit 1; }`, later, lower)
	}
}
