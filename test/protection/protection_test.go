// Package protection_test tests the rule of docs/security.md with drawn objects, edits, restarts and requests, against the real
// binary, nginx and API server. Its oracle is written from the manual and the specifications, and uses no code of the product.
package protection_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"headgate/test/cluster/harness"
	"headgate/test/product"
)

var (
	replay   = flag.String("replay", "", "run only `SOURCE/SEED`, or SOURCE/SEED/WORLD, as a failure prints it")
	duration = flag.Duration("for", 0, "run fresh seeds for this long instead of the fixed ones")
	details  = flag.Int("details", 3, "print the objects of this many failures of each seed")
	binary   string
)

const urlsPerStep = 8

// worldsIn is the size of a run with a fresh seed. An API server takes longer to fill than a folder.
var worldsIn = map[sourceKind]int{folder: 100, cluster: 32}

func TestMain(m *testing.M) { harness.Main(m, product.Headgate) }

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
var fixedPlans = []plan{{folder, 1, 96, false}, {folder, 10, 48, false}, {folder, focusedSeeds + 2433, 16, false}, {cluster, 21, 20, false},
	{folder, policySeeds, 4*len(blocks) + delegatingWorlds, false}}

func TestProtectedPathsStayProtected(t *testing.T) {
	product.LookAt(t)
	binary = product.Binary()
	recorder, seen := startBackends(t), tally{}
	try := func(p plan) {
		t.Run(fmt.Sprintf("%s-%d", p.source, p.seed), func(t *testing.T) { seen.add(p.run(t, recorder)) })
	}
	switch {
	case *replay != "":
		try(parsePlan(t, *replay))
	case *duration > 0:
		for end := time.Now().Add(*duration); time.Now().Before(end); {
			source := either(rand.IntN(4) == 0, cluster, folder)
			try(plan{source, either(rand.IntN(4) == 0, policySeeds+rand.Uint64N(focusedSeeds), rand.Uint64N(focusedSeeds*5/4)), worldsIn[source], false})
		}
	default:
		for _, p := range fixedPlans {
			try(p)
		}
		checks := []string{"delegate"}
		for _, f := range where(filters, func(f *filter) bool { return f.admits != nil }) {
			checks = append(checks, f.name)
		}
		for _, b := range blocks {
			checks = append(checks, "policy with "+b.name)
		}
		for _, name := range checks {
			if seen[name+" refuses"] == 0 && seen["seeds"] == len(fixedPlans) && !t.Failed() {
				t.Errorf("%q has decided about no request: draw it more often, or choose other seeds", name)
			}
		}
	}
	for _, what := range slices.Sorted(maps.Keys(seen)) {
		t.Logf("%8d %s", seen[what], what)
	}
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
	return plan{sourceKind(parts[0]), seed, either(world < 0, worldsIn[sourceKind(parts[0])], world+1), world >= 0}
}
