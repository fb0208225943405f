// Package seed gives random tests their seed. It is fixed, so that a commit fails only for what it has changed.
// HEADGATE_TEST_SEED names another number, or is "random" for a fresh seed in each test.
package seed

import (
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"
)

const variable = "HEADGATE_TEST_SEED"

// Of returns the seed for a test, and logs how to repeat it. There is room to count up from a fresh seed.
func Of(tb testing.TB) uint64 {
	tb.Helper()
	seed := uint64(1)
	switch text := os.Getenv(variable); text {
	case "":
	case "random":
		seed = rand.Uint64() >> 1
	default:
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			tb.Fatalf("%s: %q is neither a number nor \"random\"", variable, text)
		}
	}
	tb.Logf("%s=%d repeats the random choices of this test", variable, seed)
	return seed
}

// Rand returns a generator with the seed of Of. It is not safe for concurrent use.
func Rand(tb testing.TB) *rand.Rand {
	tb.Helper()
	return rand.New(rand.NewPCG(Of(tb), 0))
}

// Keys returns those of a map in an order that the seed sets. Cases that share a server range over it, not over the map.
func Keys[V any](tb testing.TB, cases map[string]V) []string {
	tb.Helper()
	keys := slices.Sorted(maps.Keys(cases))
	Rand(tb).Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	return keys
}

// Duration draws a duration from zero up to, but not including, limit.
func Duration(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}
