package arch

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// order lists the folders from top to bottom. A package belongs to the longest entry that contains it, and imports only from
// that entry and from later ones.
var order = strings.Fields(`
	cmd migrate daemon ops component

	sync/assemble sync/reconcile sync/status sync/source sync/stream sync/backend sync/nginx sync/telemetry

	api group group/gossip config

	vip vip/speaker vip/election vip/served vip/grade

	gateway/compose/composetest gateway/routecheck gateway/admission gateway/translate gateway/plan gateway/nginxconf gateway/compose
	gateway/luastate gateway/foreign gateway/ipam gateway/edgepolicy gateway/filter/all gateway/filter gateway/annotations gateway/claim
	gateway/snippet gateway/problem gateway/reach gateway/forward gateway/snapshot gateway/redact gateway

	internal web lua`)

// apart lists the imports that are refused although the order allows them.
var apart = map[string]string{
	// The code that prints needs no Kubernetes types.
	"cmd/headgate/text": "k8s.io",
	// The converters do no I/O, so only cmd/ connects them to their input and output.
	"migrate": migrationIO,
	// A source knows neither another source nor what is made of its claims.
	"gateway/translate": "gateway/translate gateway/plan gateway/nginxconf gateway/compose gateway/luastate",
	// The output depends on the model alone.
	"gateway/plan":      "gateway/compose gateway/claim gateway/snapshot",
	"gateway/nginxconf": "gateway/compose gateway/claim gateway/snapshot",
	"gateway/luastate":  "gateway/claim gateway/snapshot",
	// The VIP process works without the daemon and the cluster.
	"daemon/vipd": "daemon ops sync/reconcile sync/status sync/source",
	// The loop reaches everything but nginx through its own interfaces.
	"sync/reconcile": "sync/status sync/source sync/stream sync/backend api vip",
	// Nearly everything depends on these, so a new condition would recompile the whole tree.
	"gateway": "internal/health",
	"vip":     "internal/health",
	"config":  "internal/health",
	// All hosts must come to the same result.
	"vip/election": "time",
}

// libraries says which folders may import a library. An unlisted one is refused.
var libraries = map[string]string{
	"k8s.io/api": "component cmd migrate ops sync/status sync/source " +
		"gateway/compose/composetest gateway/translate gateway/snapshot",
	"k8s.io/apimachinery": "component cmd migrate ops sync/status sync/source " +
		"gateway/compose/composetest gateway/translate gateway/snapshot gateway/ipam",
	"sigs.k8s.io/gateway-api": "cmd migrate ops sync/status sync/source gateway/translate gateway/filter gateway/snapshot",
	"k8s.io/client-go": "component cmd ops/backup ops/bundle ops/clustersetup ops/doctor ops/setup ops/webhooksetup " +
		"migrate/clusterinput sync/status/kubestatus sync/source/kubewatch",
	"k8s.io/klog":           "sync/source/kubewatch",
	"sigs.k8s.io/json":      "sync/source/manifests gateway/snapshot",
	"sigs.k8s.io/yaml":      "cmd migrate ops sync/source gateway/compose/composetest gateway/filter/blocktest",
	"sigs.k8s.io/kustomize": "migrate/gitops",
	"gopkg.in/evanphx":      "migrate/gitops",
	"go.yaml.in/yaml":       "cmd migrate ops/backup ops/setup sync/source/manifests config",

	"go4.org/netipx":                "gateway/ipam gateway/model",
	"golang.org/x/net/publicsuffix": "gateway/filter/authenticate/oidc",

	"github.com/coreos/go-systemd":        "cmd daemon sync/nginx/nginxproc internal/fdstore",
	"github.com/go-jose/go-jose":          "gateway/jwk",
	"github.com/go-viper/mapstructure":    "config",
	"github.com/google/nftables":          "vip/drain vip/nat",
	"github.com/google/renameio":          "internal/statefile",
	"github.com/hashicorp/memberlist":     "group/gossip",
	"github.com/mdlayher":                 "sync/backend vip",
	"github.com/libdns":                   "component/acme/dns01",
	"github.com/mholt/acmez":              "component/acme",
	"github.com/miekg/dns":                "component/acme/dns01 ops/doctor sync/backend/externalname",
	"github.com/oschwald":                 "sync/source/geoip",
	"github.com/osrg/gobgp/v4/pkg/packet": "vip/bgp vip/bfd", // and not its server, which brings gRPC
	"github.com/prometheus":               "daemon/vipd api/admin api/nginxmetrics api/vipmetrics internal/metric",
	"github.com/prometheus/procfs":        "component/resources internal/process",
	"github.com/rogpeppe/go-internal":     "gateway/compose/composetest",
	"github.com/spf13/cobra":              "cmd",
	"github.com/spf13/pflag":              "cmd",
	"github.com/spf13/viper":              "config",
	"github.com/systemd/slog-journal":     "cmd",
	"github.com/yuin/gopher-lua/ast":      "sync/source/pluginfile", // and not the package above, which runs Lua
	"github.com/yuin/gopher-lua/parse":    "sync/source/pluginfile",
	"github.com/vishvananda/netlink":      "ops sync/backend sync/nginx/nginxproc vip",
	"golang.org/x":                        "cmd migrate daemon ops component sync api group config vip internal",
	"github.com/klauspost/compress":       "api/admin",
	"google.golang.org/protobuf":          "sync/telemetry/tracing api/admin",
}

// migrationIO are the only packages of migrate/ that are not pure.
const migrationIO = "migrate/clusterinput migrate/fileinput migrate/outputdir"

// pureHelpers are the only packages of internal/ that gateway/ may import. The others read files, sockets or the clock.
// Of internal/retry, gateway/ may use only Backoff, which TestGoFiles checks.
const pureHelpers = "internal/retry internal/shell internal/sorted internal/spelling internal/textfile internal/units"

// The pure folders only compute, and import none of the impure packages.
const (
	pure   = "cmd/headgate/text migrate ops/scrapeconfig sync/source/rbac vip/election vip/served gateway " + pureHelpers
	impure = "log log/slog math/rand math/rand/v2 net net/http os os/exec os/signal syscall"
)

func TestImports(t *testing.T) {
	for _, p := range packages(t) {
		if inAny(p.path(), "test bench") {
			continue
		}
		if rank(p.path()) < 0 {
			t.Errorf("%s has no place in the order of test/check/arch/imports_test.go", p.path())
			continue
		}
		for _, imported := range p.Imports {
			if why := refusal(p.path(), imported); why != "" {
				t.Errorf("%s imports %s: %s (test/check/arch/imports_test.go)", p.path(), imported, why)
			}
		}
	}
}

// refusal says why a package may not import another, or "".
func refusal(importer, imported string) string {
	path, ours := strings.CutPrefix(imported, module+"/")
	for folder, refused := range apart {
		if within(importer, folder) && inAny(path, refused) && !within(path, importer) {
			return fmt.Sprintf("%s is kept apart from %s", folder, refused)
		}
	}
	if ours {
		if rank(path) < rank(importer) {
			return "that goes against the order"
		}
		if inAny(importer, "gateway "+pureHelpers) && within(path, "internal") && !inAny(path, pureHelpers) {
			return "a pure package may import only the pure helpers of internal/"
		}
		return ""
	}
	if host, _, _ := strings.Cut(imported, "/"); !strings.Contains(host, ".") {
		// A package whose name ends in "test" supports tests, as net/http/httptest does.
		isPure := inAny(importer, pure) && !inAny(importer, migrationIO) && !strings.HasSuffix(importer, "test")
		if isPure && slices.Contains(strings.Fields(impure), imported) {
			return "the package must stay pure"
		}
		return ""
	}
	for library, users := range libraries {
		if within(imported, library) && inAny(importer, users) {
			return ""
		}
	}
	return "the library is not listed for this package"
}

// rank is the index of a package's entry in the order, or -1.
func rank(path string) int {
	found := -1
	for i, folder := range order {
		if within(path, folder) && (found < 0 || len(folder) > len(order[found])) {
			found = i
		}
	}
	return found
}

// The tests of a package follow the order of the top-level folders. They may also use those packages of test/ that know nothing
// of the product.
func TestImportsOfTests(t *testing.T) {
	standalone := map[string]bool{}
	for _, p := range packages(t) {
		standalone[p.ImportPath] = within(p.path(), "test") && !slices.ContainsFunc(p.Imports, func(imported string) bool {
			return within(imported, module) && !within(imported, module+"/test")
		})
	}
	for _, p := range packages(t) {
		for _, imported := range slices.Concat(p.TestImports, p.XTestImports) {
			if path, ours := strings.CutPrefix(imported, module+"/"); ours && topRank(path) < topRank(p.path()) && !standalone[imported] {
				t.Errorf("the tests of %s import %s: move them to test/", p.path(), imported)
			}
		}
	}
}

// topRank is the rank of a package's top-level folder; -1 for test/ and bench/.
func topRank(path string) int {
	top, _, _ := strings.Cut(path, "/")
	return slices.IndexFunc(order, func(folder string) bool { return within(folder, top) })
}

func TestRefusal(t *testing.T) {
	for _, c := range []struct {
		from, to string
		refused  bool
	}{
		{"cmd/headgate", module + "/daemon", false},
		{"cmd/headgate", module + "/vip/speaker", false},
		{"cmd/headgate", module + "/bench/load", true},
		{"daemon", module + "/cmd/headgate/text", true},
		{"migrate/framework", "k8s.io/client-go/rest", true},
		{"migrate/framework", module + "/migrate/fileinput", true},
		{"ops/backup", module + "/daemon", true},
		{"component/webhook", module + "/ops/routes", true},
		{"component/clusters/home", module + "/ops/diff", true},
		{"internal/statefile", module + "/gateway/model", true},
		{"internal/units", "os", true},
		{"gateway/compose", module + "/internal/sorted", false},
		{"gateway/compose", module + "/internal/statefile", true},
		{"daemon/vipd", module + "/vip/speaker", false},
		{"daemon/vipd", module + "/sync/source/kubewatch", true},
		{"ops/doctor", module + "/daemon/vipd", true},
		{"sync/nginx/luapush", module + "/sync/reconcile", true},
		{"sync/reconcile", module + "/gateway/plan", false},
		{"sync/reconcile", "k8s.io/client-go/rest", true},
		{"vip/speaker", module + "/group/gossip", true},
		{"vip/speaker", module + "/vip/addr", true},
		{"vip/speaker", "github.com/hashicorp/memberlist", true},
		{"gateway/plan", module + "/config", true},
		{"gateway/translate/ingress", "k8s.io/api/networking/v1", false},
		{"gateway/translate/ingress", module + "/gateway/translate/services", true},
		{"gateway/compose/part", module + "/gateway/snapshot", false},
		{"gateway/compose", module + "/gateway/compose/part", false},
		{"gateway/compose", module + "/gateway/translate/ingress", true},
		{"gateway/compose", "k8s.io/api/networking/v1", true},
		{"gateway/compose", "k8s.io/client-go/kubernetes", true},
		{"gateway/compose", "log/slog", true},
		{"gateway/compose", "net/netip", false},
		{"gateway/model", "k8s.io/api/core/v1", true},
		{"gateway/model", module + "/gateway/snapshot", true},
	} {
		if got := refusal(c.from, c.to) != ""; got != c.refused {
			t.Errorf("%s imports %s: refused %t, want %t", c.from, c.to, got, c.refused)
		}
	}
}

func within(path, folder string) bool {
	return path == folder || strings.HasPrefix(path, folder+"/")
}

// inAny takes folders that are separated by spaces.
func inAny(path, folders string) bool {
	return slices.ContainsFunc(strings.Fields(folders), func(folder string) bool { return within(path, folder) })
}
