// Package protection_test tests the two rules of docs/security.md with randomly drawn objects, edits, restarts and requests, against
// the real binary, nginx and API server. The oracles are written from the manual and the specifications, and use no code of the product.
//
// A seed draws one of two kinds of subjects:
//
//   - Worlds (world_test.go) have overlapping, conflicting and broken objects, and get oddly spelled paths. They test which rule
//     wins, and that it fails closed.
//   - Sites (site_test.go) have simple routing, and stack many filters and policies of different owners. They test what happens within
//     a request, by the headers and the target of everything that reaches a backend, error page, mirror or authentication server.
package protection_test

import (
	"flag"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

var (
	replay   = flag.String("replay", "", "run only `SOURCE/SEED`, or SOURCE/SEED/WORLD, as a failure prints it")
	duration = flag.Duration("for", 0, "run fresh seeds for this long instead of the fixed ones")
	details  = flag.Int("details", 3, "print the objects of this many failures of each seed")
)

const urlsPerStep = 8

// worldsIn is the size of a run with a fresh seed. An API server takes longer to fill than a folder.
var worldsIn = map[sourceKind]int{folder: 100, cluster: 32}

func TestMain(m *testing.M) {
	os.Exit(product.Isolate(func() int {
		needs.OrSkipPackage(netns.Isolated())
		return m.Run()
	}, product.Headgate))
}

// plan is one run of one daemon.
type plan struct {
	source sourceKind
	seed   uint64
	worlds int
	alone  bool // only the last world runs, beside world 0
}

// focusedSeeds is the first seed of focused runs. Each of their worlds mostly uses one check, and so meets the rare edits of it and of
// its Secret. They have no world 0: a name that no object has is served by nobody.
const focusedSeeds = 1_000_000_000

func isFocused(seed uint64) bool { return seed >= focusedSeeds && seed < policySeeds }

// The low bits of the seeds choose the settings: see settingsOf.
var (
	// quickPlans fit into the time of `make test`: one run with conflicting objects, and one with sites that combine features.
	quickPlans = []plan{
		{source: folder, seed: 37, worlds: 24},
		{source: folder, seed: siteSeeds + 3, worlds: 15},
	}
	// morePlans together reach every check and every feature, which checkCoverage verifies.
	morePlans = []plan{
		{source: folder, seed: 1, worlds: 96},
		{source: folder, seed: 10, worlds: 48},
		{source: folder, seed: 37, worlds: 24}, // also a quick plan, but the coverage needs its globalAuth
		{source: folder, seed: focusedSeeds + 2433, worlds: 16},
		{source: folder, seed: policySeeds, worlds: 4*len(blocks) + delegatingWorlds},
		{source: folder, seed: siteSeeds, worlds: 40},
		{source: folder, seed: siteSeeds + 10, worlds: 15},
	}
	clusterPlans = []plan{{source: cluster, seed: 21, worlds: 20}, {source: cluster, seed: siteSeeds + 5, worlds: 5}}
)

// TestProtectedPathsStayProtected runs two fixed seeds that read a folder. With -replay or -for it runs other seeds instead.
func TestProtectedPathsStayProtected(t *testing.T) {
	switch {
	case *replay != "":
		runPlans(t, slices.Values([]plan{parsePlan(t, *replay)}))
	case *duration > 0:
		runPlans(t, freshPlans)
	default:
		runPlans(t, slices.Values(quickPlans))
	}
}

// TestProtectionWithAPIServer runs the fixed seeds that read a cluster.
func TestProtectionWithAPIServer_Integration(t *testing.T) { runPlans(t, slices.Values(clusterPlans)) }

// TestProtectionWithMoreSeeds runs further fixed seeds that read a folder.
func TestProtectionWithMoreSeeds_Integration(t *testing.T) {
	if seen := runPlans(t, slices.Values(morePlans)); seen["seeds"] == len(morePlans) && !t.Failed() {
		checkCoverage(t, seen)
	}
}

// freshPlans draws seeds until the time of -for is over. Half of them are sites.
func freshPlans(yield func(plan) bool) {
	firstSeeds := []uint64{0, 0, focusedSeeds, policySeeds, siteSeeds, siteSeeds, siteSeeds, siteSeeds}
	for end := time.Now().Add(*duration); time.Now().Before(end); {
		p := plan{source: either(rand.IntN(6) == 0, cluster, folder)}
		p.seed = firstSeeds[rand.IntN(len(firstSeeds))] + rand.Uint64N(focusedSeeds)
		p.worlds = p.usualSize()
		if !yield(p) {
			return
		}
	}
}

// usualSize is the number of subjects for a fresh seed. A site has more objects than a world.
func (p plan) usualSize() int { return worldsIn[p.source] / either(p.seed >= siteSeeds, 2, 1) }

func runPlans(t *testing.T, plans iter.Seq[plan]) tally {
	product.LookAt(t)
	recorder := startBackends(t)
	seen := tally{}
	began := time.Now()
	for p := range plans {
		t.Run(fmt.Sprintf("%s-%d", p.source, p.seed), func(t *testing.T) { seen.add(p.run(t, recorder)) })
		t.Logf("so far: %s, %d seeds, %d requests", time.Since(began).Round(time.Second), seen["seeds"], seen["requests"])
	}
	for _, what := range slices.Sorted(maps.Keys(seen)) {
		t.Logf("%8d %s", seen[what], what)
	}
	return seen
}

// tally counts requests by what the oracle has demanded of them.
type tally map[string]int

func (t tally) add(other tally) {
	for what, n := range other {
		t[what] += n
	}
}

func parsePlan(t *testing.T, text string) plan {
	t.Helper()
	parts := append(strings.Split(text, "/"), "-1", "-1")
	seed, seedErr := strconv.ParseUint(parts[1], 10, 64)
	world, worldErr := strconv.Atoi(parts[2])
	if seedErr != nil || worldErr != nil || worldsIn[sourceKind(parts[0])] == 0 {
		t.Fatalf("-replay %s: write folder/SEED or cluster/SEED, with or without /WORLD", text)
	}
	p := plan{source: sourceKind(parts[0]), seed: seed, alone: world >= 0}
	p.worlds = either(p.alone, world+1, p.usualSize())
	return p
}
