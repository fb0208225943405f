// Package instructions tests that the CPU cost of a plain request does not grow. It counts instructions with bench/cpu, because that
// count, unlike a time, is the same on a busy machine.
package instructions

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

// baselineRatio is the instructions per request of headgate, as packaged, divided by those of a statically configured nginx. It was
// measured with Debian 12's nginx. Lower it after an improvement; the test prints the current ratio with -v.
const baselineRatio = 1.225

// budget is the highest ratio that the project accepts on that nginx, whatever baselineRatio says.
const budget = 1.25

// buildFactors scales baselineRatio for each known build of nginx. The ratio depends on the compiler, on LuaJIT, and on OpenSSL, which
// generates the request IDs of the static nginx.
var buildFactors = map[string]float64{
	"nginx/1.22.1, OpenSSL 3.0, amd64":       1,
	"nginx/1.26.3, OpenSSL 3.5, amd64":       1.075, // Debian 13
	"openresty/1.31.1.1, OpenSSL 3.0, amd64": 1,
}

const (
	allowedGrowth = 1.03
	// LuaJIT seeds its hashes and its compiler at random. Most runs are within 1% of each other, but a rare run costs 3% more.
	// A real regression shows in every run, so the test passes as soon as one run is within the limit.
	maxRuns = 5
)

var headgate string

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Programs("valgrind", "wrk"))
	product.Main(m, &headgate)
}

// The rows are cases of the benchmark. Only with several pods does the balancer have a choice to make.
func TestAPlainRequestDoesNotGrow(t *testing.T) {
	netns.Require(t)
	bench := filepath.Join(t.TempDir(), "bench-cpu")
	product.Must(t, product.GoBuild(bench, "headgate/bench/cpu"))
	t.Run("one pod", func(t *testing.T) { checkInstructions(t, bench, "instructions_1") })
	t.Run("four pods", func(t *testing.T) { checkInstructions(t, bench, "instructions_4") })
}

func checkInstructions(t *testing.T, bench, row string) {
	build := describeNginxBuild(t)
	factor, known := buildFactors[build]
	limit := min(baselineRatio*allowedGrowth, budget) * factor
	for range maxRuns {
		c := countInstructions(t, bench, row)
		t.Logf("%s: headgate takes %.0f instructions, static nginx %.0f; the ratio is %.3f", build, c.Candidate, c.Base, c.Ratio)
		if !known { // skip only after the first run, so that the log shows the ratio to record
			t.Skipf("no ratio is recorded for %q; add it to buildFactors", build)
		}
		if c.Ratio <= limit {
			return
		}
	}
	t.Errorf("the ratio is above %.3f in each of %d starts; "+
		"bin/bench-cpu -only %s -keep FOLDER writes profiles for callgrind_annotate", limit, maxRuns, row)
}

func describeNginxBuild(t *testing.T) string {
	t.Helper()
	out := string(run(t, product.Proxy(), "-V"))
	var version string
	var major, minor int
	_, err := fmt.Sscanf(out, "nginx version: %s", &version)
	product.Must(t, err)
	if _, library, found := strings.Cut(out, "built with OpenSSL "); found {
		_, err = fmt.Sscanf(library, "%d.%d", &major, &minor)
		product.Must(t, err)
	}
	return fmt.Sprintf("%s, OpenSSL %d.%d, %s", version, major, minor, runtime.GOARCH)
}

// counts holds the instructions per request of the static nginx (Base) and of headgate (Candidate).
type counts struct{ Base, Candidate, Ratio float64 }

func countInstructions(t *testing.T, bench, row string) counts {
	t.Helper()
	out := run(t, bench, "-only", row, "-starts", "1", "-headgate", headgate, "-nginx", product.Proxy())
	_, resultJSON, _ := bytes.Cut(out, []byte("RESULT "))
	var result struct{ Instructions map[string]counts }
	if err := json.Unmarshal(resultJSON, &result); err != nil || result.Instructions[row].Ratio == 0 {
		t.Fatalf("the output has no ratio (%v):\n%s", err, out)
	}
	return result.Instructions[row]
}

func run(t *testing.T, argv ...string) []byte {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Env = product.Environment()
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(argv, " "), err, out)
	}
	return out
}
