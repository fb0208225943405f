package compose

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"headgate/gateway/model"
)

// An Ingress has 1,000 paths, and a snippet with 1,900 rules. The build must not copy the snippet for each path. The encoded host would
// exceed its size limit, so only some of the paths are served.
func TestMemoryDoesNotGrowWithSnippetTimesPaths(t *testing.T) {
	var snippet strings.Builder
	for i := range 1900 {
		fmt.Fprintf(&snippet, "deny 10.%d.%d.1;\n", i/250, i%250)
	}
	const namespace, creationYear = "n", 2020
	const paths, pathLength = 1000, 10
	in := withHostAndPaths(annotatedIngress(namespace, "big", creationYear, "configuration-snippet", snippet.String()),
		"a.example", longPaths("/p", paths, pathLength)...)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	r := New(Options{Sources: ourIngresses()}).Build(snapshotWithIngresses(in), testNow)
	runtime.ReadMemStats(&after)
	if served := countServed(r.Model.Hosts[0], namespace); served == 0 || served == paths {
		t.Errorf("%d paths are served, want those that fit", served)
	}
	const mebibyte, maxMiB = 1 << 20, 40
	if used := (after.TotalAlloc - before.TotalAlloc) / mebibyte; used > maxMiB {
		t.Errorf("the build allocated %d MiB, want at most 40", used)
	}
}

// To save memory, all server aliases of a host must share one copy of its routes. The host itself may have a second copy.
func TestAliasesShareTheirRoutes(t *testing.T) {
	var aliases []string
	for i := range 20 {
		aliases = append(aliases, fmt.Sprintf("alias%d.example", i))
	}
	const namespace, creationYear = "n", 2020
	const paths, pathLength = 50, 10
	in := withHostAndPaths(annotatedIngress(namespace, "big", creationYear, "server-alias", strings.Join(aliases, ",")),
		"a.example", longPaths("/p", paths, pathLength)...)
	r := New(Options{Sources: ourIngresses()}).Build(snapshotWithIngresses(in), testNow)
	routes := map[*model.Route]bool{}
	for _, host := range r.Model.Hosts {
		for _, route := range host.Routes {
			routes[route] = true
		}
	}
	if len(r.Model.Hosts) != 1+len(aliases) || len(routes) > 2*paths {
		t.Errorf("%d hosts have %d routes, want %d for the host and as many for all its aliases", len(r.Model.Hosts), len(routes), paths)
	}
}
