package arch

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A room is a folder with its own rules of import. The standard library is open to every room
// but for what closed names. An entry of uses opens that room, or all rooms in that folder.
type room struct {
	path   string   // below the module; the longest match is a package's room
	uses   []string // other rooms (starting with a room's first folder) and modules
	closed []string // packages of the standard library
}

// impure is what a room that only thinks has no use for.
func impure() []string {
	return []string{"log", "log/slog", "os", "os/exec", "os/signal", "net", "net/http", "syscall", "math/rand", "math/rand/v2"}
}

// rooms is the table of the house: who may import whom. A package in no room fails the test,
// so a new room begins with a line here. "*" opens everything.
func rooms() []room {
	const (
		apis   = "k8s.io/api"
		quanta = "k8s.io/apimachinery/pkg" // types that k8s.io/api cannot be used without
		hash   = "github.com/cespare/xxhash/v2"
		yaml   = "sigs.k8s.io/yaml"
	)
	return []room{
		{path: "cmd/headgate", uses: []string{"*"}},
		{path: "cmd/headgate/text", uses: []string{"gateway", "sync", "vip"}, closed: impure()},
		{path: "cmd/headgate/migrate/ingresses", uses: []string{"gateway", apis, quanta, yaml, "sigs.k8s.io/gateway-api/apis"}, closed: impure()},
		{path: "cmd/headgate/migrate/metallb", uses: []string{"gateway", "sync/config", "go.yaml.in/yaml/v3"}, closed: impure()},
		{path: "cmd/headgate/migrate/keepalived", uses: []string{"sync/config"}, closed: impure()},

		{path: "gateway/snapshot", uses: []string{apis, quanta, "sigs.k8s.io/gateway-api/apis"}, closed: impure()},
		{path: "gateway/model", closed: impure()},
		{path: "gateway/annotations", uses: []string{"gateway/redact", "gateway/snapshot", "gateway/snippet", "gateway/claim", "gateway/model", "gateway/problem", "gateway/spelling"}, closed: impure()},
		{path: "gateway/spelling", closed: impure()},
		{path: "gateway/snippet/nginxsyntax", closed: impure()},
		{path: "gateway/snippet", uses: []string{"gateway/redact", "gateway/model", "gateway/snippet/nginxsyntax"}, closed: impure()},
		{path: "gateway/textfile", closed: impure()},
		{path: "gateway/redact", uses: []string{"gateway/model"}, closed: impure()},
		{path: "gateway/htpasswd", closed: impure()},
		{path: "gateway/shell", closed: impure()},
		{path: "gateway/fairshare", closed: impure()},
		{path: "gateway/problem", uses: []string{"gateway/snapshot"}, closed: impure()},
		{path: "gateway/claim", uses: []string{"gateway/model", "gateway/problem", "gateway/snapshot"}, closed: impure()},
		// Sources know neither one another nor compose, and compose knows no source.
		{path: "gateway/foreign", uses: []string{"gateway/snippet", "gateway/annotations", "gateway/claim", "gateway/problem", "gateway/snapshot"}, closed: impure()},
		{path: "gateway/source/ingress", uses: []string{"gateway/foreign", "gateway/snippet", "gateway/annotations", "gateway/claim", "gateway/model", "gateway/problem", "gateway/snapshot", apis}, closed: impure()},
		{path: "gateway/source/services", uses: []string{"gateway/annotations", "gateway/claim", "gateway/model", "gateway/problem", "gateway/snapshot"}, closed: impure()},
		{path: "gateway/source/gatewayapi", uses: []string{"gateway/foreign", "gateway/annotations", "gateway/claim", "gateway/model", "gateway/problem", "gateway/snapshot", apis, quanta, "sigs.k8s.io/gateway-api"}, closed: impure()},
		{path: "gateway/ipam", uses: []string{"gateway/claim", "gateway/model", "gateway/problem", "gateway/snapshot", quanta}, closed: impure()},
		{path: "gateway/compose", uses: []string{"gateway/redact", "gateway/foreign", "gateway/ipam", "gateway/claim", "gateway/problem", "gateway/fairshare", "gateway/htpasswd", "gateway/luastate", "gateway/snapshot", "gateway/annotations", "gateway/model", "gateway/reach"}, closed: impure()},
		{path: "gateway/compose/composetest", uses: []string{"gateway", apis, quanta, yaml, "github.com/rogpeppe/go-internal"}},
		{path: "gateway/nginxconf", uses: []string{"gateway/redact", "gateway/model", hash}, closed: impure()},
		{path: "gateway/luastate", uses: []string{"gateway/redact", "gateway/model", hash}, closed: impure()},
		{path: "gateway/reach", uses: []string{"gateway/snapshot", "gateway/model"}, closed: impure()},
		{path: "gateway/forward", uses: []string{"gateway/model"}, closed: impure()},
		{path: "gateway/plan", uses: []string{"gateway/model", "gateway/nginxconf", "gateway/luastate"}, closed: impure()},

		{path: "sync/stream/relayproc", uses: []string{"gateway", "sync/stream/relay", "sync/stream/relaytls", "github.com/google/renameio/v2", "golang.org/x/sys"}},
		{path: "sync/stream/relaytls", uses: []string{"golang.org/x/sys"}},
		{path: "sync/stream/relay", uses: []string{"gateway/model", "sync/stream/relaytls", "sync/host/socket", "golang.org/x/sync", "golang.org/x/sys"}},
		{path: "sync/host/socket", uses: []string{"golang.org/x/sys"}},
		{path: "sync/source/folderwatch", uses: []string{"golang.org/x/sys"}},
		{path: "sync/source/kubewatch", uses: []string{"gateway/fairshare", "gateway/htpasswd", "gateway/snapshot", "sync/source/folderwatch", "k8s.io", "github.com/google/renameio/v2"}},
		{path: "sync/source/manifests", uses: []string{"gateway/snapshot", "gateway/spelling", "sync/source/folderwatch", "k8s.io", yaml, "go.yaml.in/yaml", "golang.org/x/sys", "sigs.k8s.io/json", "sigs.k8s.io/gateway-api/apis", "github.com/google/renameio/v2"}},
		{path: "sync/source/manifeststore", uses: []string{"gateway/problem", "gateway/snapshot", "sync/api", "sync/source/manifests", "github.com/google/renameio/v2"}},
		{path: "sync/status/kubestatus", uses: []string{"gateway/ipam", "gateway/source/gatewayapi", "gateway/problem", "gateway/snapshot", "sync/status/programmed", "k8s.io", "sigs.k8s.io/gateway-api/apis"}},
		{path: "sync/status/programmed", uses: []string{"gateway/source/gatewayapi", "gateway/ipam", "gateway/snapshot", "sync/host/socket", quanta, "sigs.k8s.io/gateway-api/apis"}},
		{path: "sync/nginx/nginxproc", uses: []string{"sync/nginx/luapush", "golang.org/x/sys", "github.com/google/renameio/v2", "github.com/coreos/go-systemd/v22", "github.com/vishvananda/netlink/nl"}},
		{path: "sync/nginx/luapush", uses: []string{"gateway/luastate", "gateway/plan", "sync/host/socket"}},
		{path: "sync/nginx/statelog", uses: []string{"gateway/luastate", "gateway/plan", "github.com/google/renameio/v2", "golang.org/x/sys"}},
		{path: "sync/gossip", uses: []string{"sync/host/socket", "github.com/hashicorp/memberlist", "github.com/google/renameio/v2"}},
		{path: "sync/backend/hostnet", uses: []string{"gateway/reach", "github.com/vishvananda/netlink", "github.com/mdlayher/netlink", "golang.org/x/sync", "golang.org/x/sys"}},
		{path: "sync/stream/forwarding", uses: []string{"gateway/forward", "sync/host/socket", "github.com/google/renameio/v2"}},
		{path: "sync/backend/nodeprobe", uses: []string{"gateway/reach", "golang.org/x/sys"}},
		{path: "sync/backend/noderoutes", uses: []string{
			"gateway/reach", "sync/backend/hostnet", "sync/host/socket", "github.com/vishvananda/netlink", "github.com/mdlayher/netlink", "github.com/google/renameio/v2",
			"golang.org/x/sync", "golang.org/x/sys",
		}},
		// Types and errors of the rooms it drives; what they do stays behind its own interfaces.
		{path: "sync/reconcile", uses: []string{"gateway", "sync/nginx/luapush", "sync/nginx/nginxproc", "github.com/google/renameio/v2"}},
		{path: "sync/backend/podreach", uses: []string{"gateway/reach", "sync/backend/hostnet", "sync/backend/nodeprobe", "sync/backend/noderoutes", "golang.org/x/sync"}},
		{path: "sync/backend/externalname", uses: []string{"gateway/snapshot", "github.com/miekg/dns"}},
		{path: "sync/backend/health", uses: []string{"gateway/compose", "gateway/model", "gateway/snapshot"}},
		{path: "sync/telemetry/traffic", uses: []string{"gateway/model", "github.com/google/renameio/v2"}},
		{path: "sync/telemetry/tracing", uses: []string{"gateway/model", "sync/config", "sync/telemetry/traffic", "google.golang.org/protobuf", "golang.org/x/net/http/httpguts"}},
		{path: "sync/source/lossguard", uses: []string{"gateway/snapshot", "github.com/google/renameio/v2"}},
		{path: "sync/api/audit", uses: []string{"sync/host/socket"}},
		{path: "sync/api", uses: []string{"sync/api/audit"}},
		{path: "sync/api/access", uses: []string{"sync/api", "github.com/google/renameio/v2"}},
		{path: "sync/api/dashboard", uses: []string{"sync/api/access", "sync/api", "sync/api/audit", "sync/host/socket", "golang.org/x/net/netutil"}},
		{path: "sync/api/admin", uses: []string{"gateway", "sync/api", "sync/host/socket", "github.com/prometheus/client_golang", "github.com/prometheus/client_model", "github.com/prometheus/common", "google.golang.org/protobuf"}},

		// The configuration, and what the processes are made of.
		{path: "sync/config", uses: []string{"gateway", "github.com/spf13/viper", "github.com/go-viper/mapstructure/v2", "go.yaml.in/yaml/v3"}},
		{path: "sync/config/compat", uses: []string{"gateway", "sync/config", "github.com/google/renameio/v2"}},
		{path: "sync/host/account", uses: []string{"golang.org/x/sys"}},
		{path: "sync/nginx/defaultcert", uses: []string{"github.com/google/renameio/v2"}},
		{path: "sync/source/lastgood", uses: []string{"gateway", "github.com/google/renameio/v2"}},
		{path: "sync/api/loglevel", uses: []string{"sync/config", "sync/host/socket", "golang.org/x/sys"}},
		{path: "sync/run/notify", uses: []string{"sync/api/admin", "github.com/coreos/go-systemd/v22"}},
		{path: "sync/host/stages", uses: []string{"golang.org/x/sync"}},
		{path: "sync/source/rbac", uses: []string{"gateway/snapshot", "sync/config", yaml}, closed: impure()},
		{path: "sync/assemble", uses: []string{"gateway", "sync", "lua", "github.com/google/renameio/v2", "golang.org/x/sys"}},
		{path: "sync/run/daemon", uses: []string{"gateway", "sync", "sync/run/vipd", "web", "github.com/google/renameio/v2", "golang.org/x/sync"}},
		// The VIP process works without the daemon and the cluster.
		{path: "sync/run/vipd", uses: []string{
			"sync/host/account", "sync/api/admin", "sync/api/audit", "sync/backend/noderoutes", "vip", "sync/assemble", "sync/config", "sync/gossip", "sync/nginx/luapush", "sync/stream/relay", "sync/host/socket", "sync/host/stages",
			"gateway/forward", "gateway/ipam", "gateway/model", "gateway/reach", "sync/stream/forwarding", "sync/backend/hostnet",
			"github.com/coreos/go-systemd/v22", "github.com/prometheus/client_golang", "golang.org/x/sync", "golang.org/x/sys",
		}},

		// Answers to questions, as data.
		{path: "sync/answers/services", uses: []string{"gateway", "sync/api/admin", "github.com/prometheus/client_golang"}},
		{path: "sync/answers/explain", uses: []string{"sync/answers/services", "gateway", "sync/api/admin", "sync/assemble", "sync/nginx/luapush"}},
		{path: "sync/answers/peers", uses: []string{"gateway", "sync/api/admin", "sync/assemble", "sync/nginx/luapush"}},
		{path: "sync/answers/routes", uses: []string{"gateway", "sync/api/admin", "sync/answers/difference", "sync/assemble", "sync/telemetry/traffic"}},
		{path: "sync/answers/certificates", uses: []string{"gateway", "sync/api/admin", "sync/assemble"}},
		{path: "sync/answers/changes", uses: []string{"gateway", "sync/answers/difference", "sync/reconcile"}},
		{path: "sync/answers/difference", uses: []string{"sync/answers/services", "gateway", "sync/api/admin", "sync/assemble", "sync/config/compat", "sync/config", "sync/source/lastgood", "sync/nginx/luapush", "sync/source/manifests", "sync/source/manifeststore"}},
		{path: "sync/answers/apply", uses: []string{"gateway", "sync/api/admin", "sync/answers/difference", "sync/api", "sync/source/manifeststore"}},
		{path: "sync/answers/gateways", uses: []string{"gateway", "sync/api/admin", "sync/assemble", quanta, "sigs.k8s.io/gateway-api"}},
		{path: "sync/answers/overview", uses: []string{"gateway/model", "gateway/shell", "sync/api/admin", "sync/telemetry/traffic", "vip/election", "sync/run/vipd", "vip/speaker"}},
		{path: "sync/answers/preview", uses: []string{"gateway", "lua", "sync/host/account", "sync/api/admin", "sync/assemble", "sync/config/compat", "sync/config", "sync/nginx/defaultcert", "sync/source/manifests", "sync/nginx/nginxproc"}},
		{path: "sync/answers/check", uses: []string{"gateway", "sync", "vip", "k8s.io", "sigs.k8s.io/gateway-api/apis", "github.com/miekg/dns", "github.com/vishvananda/netlink", "golang.org/x/net", "golang.org/x/sys"}},
		{path: "sync/answers/bundle", uses: []string{"gateway/luastate", "gateway/nginxconf", "sync", "sync/run/vipd", "k8s.io/client-go/tools/clientcmd", "github.com/vishvananda/netlink", "golang.org/x/sys"}},

		{path: "vip/election", closed: []string{"time", "net", "net/http", "os", "log", "log/slog"}},
		{path: "vip/ether", uses: []string{"github.com/mdlayher/packet", "golang.org/x/sys"}},
		{path: "vip/rivals"},
		{path: "vip/arp", uses: []string{"vip/ether", "vip/rivals", "github.com/mdlayher"}},
		{path: "vip/ndp", uses: []string{"vip/ether", "vip/rivals", "github.com/mdlayher", "golang.org/x/net", "golang.org/x/sys"}},
		{path: "vip/addr", uses: []string{"github.com/vishvananda/netlink", "github.com/mdlayher/netlink", "golang.org/x/net/bpf", "github.com/google/renameio/v2", "golang.org/x/sys"}},
		{path: "vip/detect", uses: []string{"github.com/mdlayher", "golang.org/x/net", "golang.org/x/sys"}},
		{path: "vip/flows", uses: []string{"vip/addr", "github.com/vishvananda/netlink", "github.com/google/nftables", "golang.org/x/sys"}},
		{path: "vip/nfnetlink", uses: []string{"golang.org/x/sys"}},
		{path: "vip/conntrack", uses: []string{"vip/nfnetlink", "golang.org/x/sys"}},
		{path: "vip/flowsync", uses: []string{"vip/conntrack", "golang.org/x/sync", "golang.org/x/sys"}},
		{path: "vip/nat", uses: []string{
			"gateway/forward", "gateway/model", "vip/conntrack", "vip/flows", "vip/nfnetlink",
			"github.com/google/nftables", "github.com/google/renameio/v2", "github.com/mdlayher/netlink", "github.com/vishvananda/netlink", "golang.org/x/sys",
		}},
		{path: "vip/firewall", uses: []string{"gateway/shell", "vip/conntrack", "vip/nfnetlink", "golang.org/x/sys"}},
		{path: "vip/speaker", uses: []string{"vip/election"}},

		{path: "lua"},
		{path: "web"},
		{path: "test", uses: []string{"*"}},
		{path: "bench", uses: []string{"*"}},
	}
}

func TestEveryPackageKeepsToItsRoom(t *testing.T) {
	table := rooms()
	for _, p := range packages(t) {
		r, ok := roomOf(table, p.path())
		if !ok {
			t.Errorf("%s lies in no room: give it a line in the table of test/arch", p.path())
			continue
		}
		for _, imported := range p.Imports {
			if why := r.refuses(table, imported); why != "" {
				t.Errorf("%s imports %s: %s", p.path(), imported, why)
			}
		}
	}
}

// Tests of every package may use these, as they use package testing.
var testSupport = []string{"test/netns", "test/script", "test/seed"}

// The directions that no line of the table can open, tests of the rooms included.
func TestTheDirections(t *testing.T) {
	for _, p := range packages(t) {
		for _, imported := range p.allImports() {
			other, inHouse := strings.CutPrefix(imported, module+"/")
			if !inHouse || slices.Contains(testSupport, other) && !slices.Contains(p.Imports, imported) {
				continue
			}
			if why := direction(p.path(), other); why != "" {
				t.Errorf("%s imports %s: %s", p.path(), imported, why)
			}
		}
	}
}

// direction says why one package may not import another, or "". A folder imports only those after it.
func direction(importer, imported string) string {
	layers := []string{"test", "cmd", "sync", "vip", "gateway", "web", "lua"}
	layer := func(path string) int {
		folder, _, _ := strings.Cut(path, "/")
		return max(0, slices.Index(layers, folder)) // bench/ stands beside test/
	}
	if from, to := layer(importer), layer(imported); to < from {
		return fmt.Sprintf("%s/ may not import %s/", layers[from], layers[to])
	}
	return ""
}

func TestDirection(t *testing.T) {
	for _, c := range []struct {
		from, to string
		refused  bool
	}{
		{"cmd/headgate", "sync/run/daemon", false},
		{"sync/run/daemon", "cmd/headgate/setup", true},
		{"sync/run/vipd", "vip/speaker", false},
		{"vip/speaker", "sync/gossip", true},
		{"gateway/plan", "sync/config", true},
		{"test/vip", "bench/load", false},
		{"cmd/headgate", "bench/load", true},
	} {
		if got := direction(c.from, c.to) != ""; got != c.refused {
			t.Errorf("%s imports %s: refused %t, want %t", c.from, c.to, got, c.refused)
		}
	}
}

func TestRefuses(t *testing.T) {
	table := rooms()
	for _, c := range []struct {
		from, to string
		refused  bool
	}{
		{"gateway/compose/part", module + "/gateway/snapshot", false},
		{"gateway/compose", module + "/gateway/compose/part", false},
		{"gateway/source/ingress", "k8s.io/api/networking/v1", false},
		{"gateway/compose", "k8s.io/api/networking/v1", true},
		{"gateway/compose", module + "/gateway/source/ingress", true},
		{"gateway/compose", "k8s.io/client-go/kubernetes", true},
		{"gateway/compose", "log/slog", true},
		{"gateway/compose", "net/netip", false},
		{"gateway/model", "k8s.io/api/core/v1", true},
		{"gateway/model", module + "/gateway/snapshot", true},
		{"sync/nginx/luapush", module + "/sync/nginx/nginxproc", true},
		{"sync/reconcile", module + "/gateway/plan", false},
		{"sync/reconcile", "k8s.io/client-go/rest", true},
		{"vip/speaker", "github.com/hashicorp/memberlist", true},
		{"cmd/headgate", module + "/vip/speaker", false},
	} {
		r, ok := roomOf(table, c.from)
		if !ok {
			t.Fatalf("%s lies in no room", c.from)
		}
		if got := r.refuses(table, c.to) != ""; got != c.refused {
			t.Errorf("%s imports %s: refused %t, want %t", c.from, c.to, got, c.refused)
		}
	}
}

func roomOf(table []room, path string) (room, bool) {
	var found room
	for _, r := range table {
		if within(path, r.path) && len(r.path) > len(found.path) {
			found = r
		}
	}
	return found, found.path != ""
}

// textfile is open to every room, so that none decodes files in a way of its own.
const textfile = "gateway/textfile"

// refuses says why the room may not import the package, or "".
func (r room) refuses(table []room, imported string) string {
	if path, inHouse := strings.CutPrefix(imported, module+"/"); inHouse {
		other, _ := roomOf(table, path)
		isRoom := func(path string) bool { return slices.ContainsFunc(table, func(r room) bool { return r.path == path }) }
		opens := func(open string) bool { return open == "*" || open == other.path || !isRoom(open) && within(path, open) }
		if other.path == r.path || slices.ContainsFunc(r.uses, opens) || path == textfile {
			return ""
		}
		return fmt.Sprintf("the room %s may use %s", r.path, orNothing(r.uses))
	}
	first, _, _ := strings.Cut(imported, "/")
	if !strings.Contains(first, ".") {
		if slices.Contains(r.closed, imported) {
			return fmt.Sprintf("the room %s only thinks", r.path)
		}
		return ""
	}
	if r.opens(imported) {
		return ""
	}
	return fmt.Sprintf("the room %s may use %s", r.path, orNothing(r.uses))
}

func (r room) opens(path string) bool {
	return slices.ContainsFunc(r.uses, func(open string) bool { return open == "*" || within(path, open) })
}

func within(path, folder string) bool {
	return path == folder || strings.HasPrefix(path, folder+"/")
}

func orNothing(uses []string) string {
	if len(uses) == 0 {
		return "the standard library alone"
	}
	return strings.Join(uses, ", ")
}
