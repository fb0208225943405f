// Package boot installs the built package on booted hosts, and works with them as an administrator does: each host is a
// Debian of its own under systemd-nspawn, on a bridge in a network namespace that the test made. The API server and the
// clients are the test's own process, outside.
package boot

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/system/ansible/newest"
)

var (
	debian   = flag.String("debian", "12", "the release of Debian that the hosts run: 12 or 13")
	release  = flag.String("from", "0.4", "the release of headgate that is upgraded: 0.1, 0.2, 0.3 or 0.4")
	variants = flag.Bool("variants", false, "also run the tests that repeat another one with the rpm or with OpenResty")
)

// The versions of the packages: that of the release, and that of this tree.
var oldVersion, newVersion string

// labFolder names the folder of a lab in the environment of the process that runApart has started.
const labFolder = "HEADGATE_TEST_BOOT"

// common is the lab that TestMain has prepared. Tests that boot hosts get a copy.
var common lab

func TestMain(m *testing.M) {
	flag.Parse()
	oldVersion, newVersion = releases[*release].version, os.Getenv("PACKAGE_VERSION")
	if oldVersion == "" || suites[*debian] == "" {
		fmt.Fprintf(os.Stderr, "-debian %s -from %s: write 12 or 13, and 0.1, 0.2, 0.3 or 0.4\n", *debian, *release)
		os.Exit(2)
	}
	if os.Getenv(labFolder) != "" {
		apiserver.Main(m)
	}
	os.Exit(prepareAndRun(m))
}

func prepareAndRun(m *testing.M) int {
	needs.OrSkipPackage(needs.Root(), enoughTime(), needs.File("../../../bin/testcluster", "make testcluster"),
		needs.Programs("systemd-nspawn", "mmdebstrap", "dpkg-scanpackages", "createrepo_c", "ansible-playbook", "ssh", "ip", "gpg", "gpg-agent"))
	dir, err := os.MkdirTemp("", "headgate-boot-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }()
	common = lab{dir}
	if err := common.prepare(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// enoughTime returns an error under the default timeout of `go test`, which would kill the tests half-way.
func enoughTime() error {
	if flag.Lookup("test.timeout").Value.String() == (10 * time.Minute).String() {
		return errors.New("booted hosts need more than the default timeout of go test: run `make test-boot`")
	}
	return nil
}

// runApart runs the calling test beside the others, in a process with a network namespace and a lab of its own. In that process it
// returns false, and the test goes on.
func runApart(t *testing.T) bool {
	t.Helper()
	if os.Getenv(labFolder) != "" {
		return false
	}
	t.Parallel()
	own, err := os.MkdirTemp(common.dir, "") //nolint:usetesting // not named after the test: paths of unix sockets must be short
	if err != nil {
		t.Fatal(err)
	}
	if err := shell(t.Context(), common.dir, `cp -al repo "$1" && cp -P tree nfpm "$1" && ln -s ../source "$1"`, own); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), self, "-test.v", "-test.run=^"+t.Name()+"$", "-debian="+*debian, "-from="+*release, fmt.Sprint("-variants=", *variants))
	cmd.Args = append(cmd.Args, "-kubernetes="+*kubernetesRelease)
	if end, ok := t.Deadline(); ok { // earlier than this process, so that its output is shown
		cmd.Args = append(cmd.Args, "-test.timeout="+(time.Until(end)*95/100).String())
	}
	cmd.Env = append(os.Environ(), labFolder+"="+own, "PACKAGE_VERSION="+newVersion)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if *kubernetesRelease != "" { // that test runs alone and for long, so show its progress
		cmd.Stdout = io.MultiWriter(&out, os.Stdout)
		cmd.Stderr = cmd.Stdout
	}
	err = cmd.Run()
	switch {
	case err != nil:
		t.Fatalf("in its own process: %v\n%s", err, &out)
	case strings.Contains(out.String(), "--- SKIP: "+t.Name()+" "):
		t.Skipf("skipped in its own process:\n%s", &out)
	case !strings.Contains(out.String(), "--- PASS: "+t.Name()+" "):
		t.Fatalf("its own process did not run it:\n%s", &out)
	}
	t.Logf("in its own process, with %s of CPU time:\n%s", (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Round(time.Second), &out)
	return true
}

// variantOf skips a test that repeats another one with another package or proxy, unless -variants asks for it.
func variantOf(t *testing.T, other string) {
	t.Helper()
	if !*variants {
		t.Skipf("it is a variant of %s: make test-boot and make test-matrix run it", other)
	}
}

// lab is the folder of what the hosts of a test share.
type lab struct{ dir string }

// theLab is that of a test which has called runApart.
func theLab() lab { return lab{os.Getenv(labFolder)} }

// tree is the root folder below each host's own.
func (l lab) tree() string { return filepath.Join(l.dir, "tree") }

// source is a copy of the repository as it was when the tests began: somebody may be working in it.
func (l lab) source() string { return filepath.Join(l.dir, "source") }

// nfpm is the program that writes packages.
func (l lab) nfpm() string { return filepath.Join(l.dir, "nfpm") }

// repository is a flat repository of apt, seen by the hosts as /repo.
func (l lab) repository() string { return filepath.Join(l.dir, "repo") }

// deb is the path of a built package.
func (l lab) deb(version string) string {
	return filepath.Join(l.repository(), fmt.Sprintf("headgate_%s_%s.deb", version, runtime.GOARCH))
}

// rpm is like deb.
func (l lab) rpm(version string) string { return strings.TrimSuffix(l.deb(version), "deb") + "rpm" }

// prepare makes the tree of the hosts and the packages, side by side.
func (l lab) prepare(ctx context.Context) error {
	version, err := exec.CommandContext(ctx, "../../../packaging/version.sh").Output()
	if err != nil {
		return fmt.Errorf("packaging/version.sh: %w", err)
	}
	newVersion = strings.TrimSpace(string(version))
	if err := os.Mkdir(l.repository(), 0o755); err != nil { //nolint:gosec // packages
		return err
	}
	var all errgroup.Group
	all.Go(func() error {
		tree, err := baseTree(ctx)
		if err != nil {
			return err
		}
		return shell(ctx, l.dir, `ln -s "$1" tree && cp "$1"/closure/*.deb repo`, tree)
	})
	all.Go(func() error { return l.buildPackages(ctx) })
	if *debian != "12" {
		newest.Prepare(ctx) // the tests' network has no way out
	}
	return all.Wait()
}

// shell runs a script; its output is in the error.
func shell(ctx context.Context, dir, script string, arguments ...string) error {
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-euo", "pipefail", "-c", script, "bash"}, arguments...)...) //nolint:gosec // the scripts are ours
	cmd.Dir = dir
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.SplitN(script, "\n", 2)[0], err, out.String())
	}
	return nil
}

// index tells apt what is in the repository.
func (l lab) index(t *testing.T) {
	t.Helper()
	if err := shell(t.Context(), l.repository(), "dpkg-scanpackages --multiversion . > Packages 2>/dev/null"); err != nil {
		t.Fatal(err)
	}
}

// eventually is netns.Eventually for conditions that run commands on a host.
func eventually(t *testing.T, limit time.Duration, what string, condition func() bool) {
	t.Helper()
	netns.Eventually(t, limit, what, func() bool {
		if condition() {
			return true
		}
		// Each command is a unit of systemd: without a pause, asking takes the CPU from what is waited for.
		time.Sleep(100 * time.Millisecond)
		return false
	})
}

// stage is one step of a test, on which the later ones build.
type stage struct {
	name string
	run  func(*testing.T)
}

func runStages(t *testing.T, stages []stage) {
	t.Helper()
	for _, s := range stages {
		if !t.Run(s.name, s.run) {
			return
		}
	}
}
