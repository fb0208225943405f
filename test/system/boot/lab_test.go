// Package boot installs headgate's packages on booted hosts, and operates them as an administrator would. Each host is a Debian system
// in a systemd-nspawn container, attached to a bridge in the test's own network namespace. The API server and the clients run outside
// the containers.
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
	"slices"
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
	variants = flag.Bool("variants", false, "also run the tests that repeat another one with the rpm or with OpenResty")
)

// newVersion is the package version of the working tree.
var newVersion string

// labDirEnv is set only in a child process of runInOwnProcess.
const labDirEnv = "HEADGATE_TEST_BOOT"

// baseLab is the lab that TestMain prepares. Each test that boots hosts gets a copy.
var baseLab lab

func TestMain(m *testing.M) {
	flag.Parse()
	newVersion = os.Getenv("PACKAGE_VERSION")
	if debianCodenames[*debian] == "" {
		fmt.Fprintf(os.Stderr, "-debian %s: write 12 or 13\n", *debian)
		os.Exit(2)
	}
	if os.Getenv(labDirEnv) != "" {
		apiserver.Main(m) // this is a child process of runInOwnProcess; Main runs the test with support for API servers, and exits
	}
	if !needs.AnyTestSelected() {
		os.Exit(m.Run())
	}
	os.Exit(prepareAndRun(m))
}

func prepareAndRun(m *testing.M) int {
	needs.OrSkipPackage(needs.Root(), checkTestTimeout(), needs.File("../../../bin/testcluster", "make testcluster"),
		needs.Programs("systemd-nspawn", "mmdebstrap", "dpkg-scanpackages", "ansible-playbook", "ssh", "ip"),
		needs.Programs("apt-ftparchive", "createrepo_c", "gpg", "gpg-agent"))
	dir, err := os.MkdirTemp("", "headgate-boot-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }()
	baseLab = lab{dir}
	if err := baseLab.prepare(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// checkTestTimeout returns an error under the default timeout of `go test`, which would kill the tests half-way.
func checkTestTimeout() error {
	if flag.Lookup("test.timeout").Value.String() == (10 * time.Minute).String() {
		return errors.New("booted hosts need more than the default timeout of go test: run `make test-boot`")
	}
	return nil
}

// runInOwnProcess runs the calling test again in a child process, which has its own network namespace and lab, so that tests can run
// in parallel. In the parent, it waits for the child and returns true, and the test must then return. In the child, it returns false.
// A wrapper is a command that takes the child's command line as further arguments.
func runInOwnProcess(t *testing.T, wrapper ...string) bool {
	t.Helper()
	if os.Getenv(labDirEnv) != "" {
		return false
	}
	t.Parallel()
	labDir, err := os.MkdirTemp(baseLab.dir, "") //nolint:usetesting // t.TempDir is too long for the paths of Unix sockets
	if err != nil {
		t.Fatal(err)
	}
	if err := shell(t.Context(), baseLab.dir, `cp -al repo "$1" && cp -P tree nfpm "$1" && ln -s ../source "$1"`, labDir); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	command := slices.Concat(wrapper, []string{
		self, "-test.v", "-test.run=^" + t.Name() + "$", "-debian=" + *debian, fmt.Sprint("-variants=", *variants),
		"-kubernetes=" + *kubernetesRelease,
	})
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	if end, ok := t.Deadline(); ok { // the child must time out first, so that the parent can still print its output
		cmd.Args = append(cmd.Args, "-test.timeout="+(time.Until(end)*95/100).String())
	}
	cmd.Env = append(os.Environ(), labDirEnv+"="+labDir, "PACKAGE_VERSION="+newVersion)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if *kubernetesRelease != "" { // a test with a complete cluster is slow and runs alone, so show its progress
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
	t.Logf("in its own process, with %s of CPU time:\n%s",
		(cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Round(time.Second), &out)
	return true
}

// skipUnlessVariants skips the test unless -variants is set. It is for slow tests that repeat baseTest with another package or proxy.
func skipUnlessVariants(t *testing.T, baseTest string) {
	t.Helper()
	if !*variants {
		t.Skipf("it is a variant of %s: make test-boot and make test-matrix run it", baseTest)
	}
}

// lab is the working folder of a test. It holds the hosts' base image, a copy of the source code, and the package repository.
type lab struct{ dir string }

// currentLab works only after runInOwnProcess has returned false.
func currentLab() lab { return lab{os.Getenv(labDirEnv)} }

func (l lab) baseImage() string { return filepath.Join(l.dir, "tree") }

// source returns the path of a copy of the git working tree. Edits that a developer makes during the run do not affect it.
func (l lab) source() string { return filepath.Join(l.dir, "source") }

func (l lab) nfpm() string { return filepath.Join(l.dir, "nfpm") }

// repository returns the path of a flat apt repository, which the hosts see as /repo.
func (l lab) repository() string { return filepath.Join(l.dir, "repo") }

func (l lab) deb(version string) string {
	return filepath.Join(l.repository(), fmt.Sprintf("headgate_%s_%s.deb", version, runtime.GOARCH))
}

func (l lab) rpm(version string) string { return strings.TrimSuffix(l.deb(version), "deb") + "rpm" }

func (l lab) prepare(ctx context.Context) error {
	version, err := exec.CommandContext(ctx, "../../../packaging/version.sh").Output()
	if err != nil {
		return fmt.Errorf("packaging/version.sh: %w", err)
	}
	newVersion = strings.TrimSpace(string(version))
	if err := os.Mkdir(l.repository(), 0o755); err != nil { // the packages are not secret
		return err
	}
	var builds errgroup.Group
	builds.Go(func() error {
		tree, err := ensureBaseImage(ctx)
		if err != nil {
			return err
		}
		// The image's folder "closure" holds the dependencies of headgate's package, which the hosts install from the repository.
		return shell(ctx, l.dir, `ln -s "$1" tree && cp "$1"/closure/*.deb repo`, tree)
	})
	builds.Go(func() error { return l.buildPackages(ctx) })
	if *debian != "12" {
		newest.Prepare(ctx) // install the newest Ansible now, because the tests have no internet access
	}
	return builds.Wait()
}

func shell(ctx context.Context, dir, script string, arguments ...string) error {
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-euo", "pipefail", "-c", script, "bash"}, arguments...)...)
	cmd.Dir = dir
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.SplitN(script, "\n", 2)[0], err, out.String())
	}
	return nil
}

func (l lab) indexRepository(t *testing.T) {
	t.Helper()
	if err := shell(t.Context(), l.repository(), "dpkg-scanpackages --multiversion . > Packages 2>/dev/null"); err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, timeout time.Duration, description string, condition func() bool) {
	t.Helper()
	netns.Eventually(t, timeout, description, func() bool {
		if condition() {
			return true
		}
		// Each command starts a systemd unit. Polling without a pause would take CPU time from the processes under test.
		time.Sleep(100 * time.Millisecond)
		return false
	})
}

// stage is a subtest that depends on the state that the previous stages have left behind.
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
