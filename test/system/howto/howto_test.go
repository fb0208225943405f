package howto

import (
	"flag"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"headgate/test/kit/acmesh"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

const (
	// scratchVariable is an environment variable that testdata/isolate.sh sets. It names a temporary folder, which disappears together with
	// the Linux namespaces in which a guide runs.
	scratchVariable = "HOWTO_SCRATCH"
)

var outputTimeout = flag.Duration("output-timeout", product.WaitTimeout, "how long to repeat a step whose output differs from the page")

// sharedClusters lists groups of guides that run one after the other on one cluster, because starting an API server takes longer than
// running a guide. The guides of a group must have the same prerequisites. testdata/reset.sh must be able to undo the changes of every
// guide except the last.
var sharedClusters = [][]string{
	{"api-keys", "caching", "claims", "limit-clients", "pages-and-settings", "login", "authentication", "plugins"},
	{
		"canaries", "client-certificates", "grpc-and-websockets", "snippets", "ship-logs",
		"http3", "modsecurity", "nginx-directives", "policies",
	},
}

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "whoami" { // under this name, the test binary acts as the guides' example application
		runWhoamiPod()
	}
	acmesh.Download()
	apiserver.Main(m, product.Headgate, "testprovider")
}

// TestPages runs the commands of the quick start and of every guide, and compares their output with the page.
// To run one guide, together with the guides that share its cluster, use -run TestPages/caching.
func TestPages(t *testing.T) {
	netns.Require(t)
	needs.OrSkip(t, needs.Programs("kubectl", "jq", "bird", "keepalived", "haproxy", "rsyslogd"))
	guides, err := readGuides()
	product.Must(t, err)
	// A group is a list of guides that run one after the other, as one subtest. The slowest groups are listed here, so that they start first.
	// Each remaining guide then becomes a group of its own.
	groups := append(slices.Clone(sharedClusters), []string{quickStart}, []string{wholeSite},
		[]string{"replace-a-cluster"}, []string{"common-tasks"})
	for _, name := range slices.Sorted(maps.Keys(guides)) {
		if name != dmz && !slices.Contains(slices.Concat(groups...), name) {
			groups = append(groups, []string{name})
		}
	}
	// A page spends much of its time waiting, so more pages than cores run at once.
	slots := make(chan struct{}, min(2*runtime.GOMAXPROCS(0), 8))
	var running sync.WaitGroup
	for _, group := range groups {
		name := strings.Join(group, ",")
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			t.Run(name, func(t *testing.T) {
				// This function runs twice. The outer process only starts itself again in isolation, and the inner process follows the pages.
				switch {
				case os.Getenv(scratchVariable) == "":
					rerunIsolated(t, name)
				case name == quickStart:
					followQuickStart(t)
				case name == wholeSite:
					followRecipes(t)
				default:
					followPages(t, group)
				}
			})
		})
	}
	running.Wait()
}

// rerunIsolated runs one subtest again in new namespaces. There a page can use port 443 and /etc/headgate without
// touching this machine, and every process ends with the test.
func rerunIsolated(t *testing.T, name string) {
	// Only the child process reads these folders, so tell Go's test cache about them.
	product.DependOnSources(t, "docs", "test/system/howto/testdata")
	self, err := os.Executable()
	product.Must(t, err)
	cmd := exec.CommandContext(t.Context(), "unshare", "--net", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child",
		"bash", "testdata/isolate.sh", product.PublicDir(t),
		self, "-test.v", "-test.run=^TestPages$/^"+name+"$", "-output-timeout="+outputTimeout.String())
	runtime.LockOSThread() // Pdeathsig fires when the starting thread exits, so keep that thread alive
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	output, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(output), "--- PASS: TestPages/"+name) {
		t.Fatalf("%v\n%s", err, output)
	}
	t.Logf("%s", output)
}

func TestEveryFixtureBelongsToAPage(t *testing.T) {
	scripts, err := filepath.Glob("testdata/*/*.sh")
	product.Must(t, err)
	for _, script := range scripts {
		readGuide(t, strings.TrimSuffix(filepath.Base(script), ".sh"))
	}
	for name := range fixtures {
		readGuide(t, name)
	}
}

func TestPagesOnOneClusterHaveTheSamePrerequisites(t *testing.T) {
	prerequisites := func(name string) []string {
		return slices.DeleteFunc(slices.Clone(readGuide(t, name).Prerequisites), func(link string) bool {
			return link != firstCluster && link != firstGateway && prerequisiteGuides[link].name == ""
		})
	}
	for _, group := range sharedClusters {
		for _, name := range group {
			if !slices.Equal(prerequisites(name), prerequisites(group[0])) {
				t.Errorf("%s needs %q, but %s needs %q", name, prerequisites(name), group[0], prerequisites(group[0]))
			}
		}
	}
}

var readGuides = sync.OnceValues(func() (map[string]Guide, error) { return ReadAll(os.DirFS("../../../docs")) })

func readGuide(t *testing.T, name string) Guide {
	t.Helper()
	guides, err := readGuides()
	product.Must(t, err)
	if _, found := guides[name]; !found {
		t.Fatalf("the manual has no guide %s", name)
	}
	return guides[name]
}
