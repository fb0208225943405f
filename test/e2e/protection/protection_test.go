// Package protection_test checks that access control cannot be bypassed, as docs/security.md promises. It runs randomly generated
// objects, edits, restarts and requests against the real binary, nginx and API server. The oracles, which predict the correct results,
// follow the manual and the specifications, and use no code of the product.
//
// Each seed generates one of two kinds of scenarios:
//
//   - Worlds (world_test.go) have overlapping, conflicting and invalid objects, and receive unusually encoded paths.
//     They test which rule wins, and that protected paths fail closed.
//   - Sites (site_test.go) have simple routing, but combine many filters and policies. They test which headers and paths
//     reach the backends, error pages, mirrors and authentication servers.
//
// The low bits of a seed select the gateway's settings (see settingsOf). Its range selects the kind of run:
//
//	first seed of the range        generates
//	0                              worlds that mix all access checks
//	firstBlockingSeed (½ billion)  the same, and many routes are blocked with a fixed response
//	firstFocusedSeed (1 billion)   worlds that concentrate on one access check
//	firstPolicySeed  (2 billion)   worlds with EdgePolicies
//	firstSiteSeed    (3 billion)   sites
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
	replay      = flag.String("replay", "", "run only `SOURCE/SEED`, or SOURCE/SEED/WORLD, as a failure prints it")
	duration    = flag.Duration("for", 0, "run fresh seeds for this long instead of the fixed ones")
	detailsFlag = flag.Int("details", 3, "print the objects of this many failures of each seed")
)

const urlsPerStep = 8

// worldsPerSource is the number of worlds for a random seed. Creating objects in an API server is slower than writing files.
var worldsPerSource = map[sourceKind]int{sourceFolder: 100, sourceCluster: 32}

func TestMain(m *testing.M) {
	os.Exit(product.Isolate(func() int {
		needs.OrSkipPackage(netns.Isolated())
		return m.Run()
	}, product.Headgate))
}

// plan describes one test run with one daemon.
type plan struct {
	source        sourceKind
	seed          uint64
	scenarioCount int
	onlyLastWorld bool // run only the last world and world 0, which has the Ingresses without a host
}

// firstFocusedSeed is the start of the range of seeds for focused runs. In a focused run, each world mostly uses a single kind of access
// check, so that even rare edits of that check and of its Secret occur. These worlds have no Ingresses without a host, so unknown hostnames
// are not served.
const firstFocusedSeed = 1_000_000_000

const firstBlockingSeed = firstFocusedSeed / 2

func isFocused(seed uint64) bool { return seed >= firstFocusedSeed && seed < firstPolicySeed }

var (
	// quickPlans fit into the time of CI: one run with conflicting objects, and one with sites that combine features.
	quickPlans = []plan{
		{source: sourceFolder, seed: 37, scenarioCount: 24},
		{source: sourceFolder, seed: firstSiteSeed + 3, scenarioCount: 15},
	}
	// morePlans together reach every check and every feature, which checkCoverage verifies.
	morePlans = []plan{
		{source: sourceFolder, seed: 1, scenarioCount: 96},
		{source: sourceFolder, seed: 10, scenarioCount: 48},
		{source: sourceFolder, seed: 37, scenarioCount: 24}, // also a quick plan, but the coverage needs its globalAuth
		{source: sourceFolder, seed: firstBlockingSeed, scenarioCount: 32},
		{source: sourceFolder, seed: firstFocusedSeed + 2433, scenarioCount: 16},
		{source: sourceFolder, seed: firstPolicySeed, scenarioCount: 4*len(policyBlocks) + delegatingWorlds},
		{source: sourceFolder, seed: firstSiteSeed, scenarioCount: 40},
		{source: sourceFolder, seed: firstSiteSeed + 10, scenarioCount: 15},
	}
	clusterPlans = []plan{
		{source: sourceCluster, seed: 21, scenarioCount: 20},
		{source: sourceCluster, seed: firstSiteSeed + 5, scenarioCount: 5},
	}
)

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

func TestProtectionWithAPIServer_Integration(t *testing.T) { runPlans(t, slices.Values(clusterPlans)) }

func TestProtectionWithMoreSeeds_Integration(t *testing.T) {
	coverage := runPlans(t, slices.Values(morePlans))
	ranAllPlans := coverage["seeds"] == len(morePlans) // the flag -run may select only some of them
	if ranAllPlans && !t.Failed() {
		checkCoverage(t, coverage)
	}
}

func freshPlans(yield func(plan) bool) {
	firstSeeds := []uint64{0, 0, firstFocusedSeed, firstPolicySeed, firstSiteSeed, firstSiteSeed, firstSiteSeed, firstSiteSeed}
	for end := time.Now().Add(*duration); time.Now().Before(end); {
		p := plan{source: sourceFolder}
		if rand.IntN(6) == 0 {
			p.source = sourceCluster
		}
		const seedsPerRange = firstFocusedSeed
		p.seed = firstSeeds[rand.IntN(len(firstSeeds))] + rand.Uint64N(seedsPerRange)
		p.scenarioCount = p.usualSize()
		if !yield(p) {
			return
		}
	}
}

// usualSize returns the number of scenarios for a random seed. It is halved for sites, which have more objects than worlds.
func (p plan) usualSize() int {
	if p.seed >= firstSiteSeed {
		return worldsPerSource[p.source] / 2
	}
	return worldsPerSource[p.source]
}

func runPlans(t *testing.T, plans iter.Seq[plan]) tally {
	product.DependOnSources(t)
	recorder := startBackends(t)
	coverage := tally{}
	began := time.Now()
	for p := range plans {
		t.Run(fmt.Sprintf("%s-%d", p.source, p.seed), func(t *testing.T) { coverage.add(p.run(t, recorder)) })
		t.Logf("so far: %s, %d seeds, %d requests", time.Since(began).Round(time.Second), coverage["seeds"], coverage["requests"])
	}
	for _, event := range slices.Sorted(maps.Keys(coverage)) {
		t.Logf("%8d %s", coverage[event], event)
	}
	return coverage
}

// tally counts events of a run by name, such as "requests" or "password refuses".
type tally map[string]int

func (t tally) add(other tally) {
	for event, n := range other {
		t[event] += n
	}
}

// parsePlan parses the value of -replay, such as "folder/37" for all worlds of a seed, or "folder/37/5" for its world 5.
func parsePlan(t *testing.T, text string) plan {
	t.Helper()
	parts := strings.Split(text, "/")
	objectSource := sourceKind(parts[0])
	seedText := "" // ParseUint rejects a missing seed.
	if len(parts) > 1 {
		seedText = parts[1]
	}
	worldText := "-1" // all worlds
	if len(parts) > 2 {
		worldText = parts[2]
	}
	seed, seedErr := strconv.ParseUint(seedText, 10, 64)
	world, worldErr := strconv.Atoi(worldText)
	isUnknownSource := worldsPerSource[objectSource] == 0
	if seedErr != nil || worldErr != nil || isUnknownSource {
		t.Fatalf("-replay %s: write folder/SEED or cluster/SEED, with or without /WORLD", text)
	}
	p := plan{source: objectSource, seed: seed, onlyLastWorld: world >= 0}
	p.scenarioCount = p.usualSize()
	if p.onlyLastWorld {
		p.scenarioCount = world + 1 // makes the requested world the last one
	}
	return p
}
