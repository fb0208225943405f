package chaos

import (
	"math/rand/v2"
	"os"
	"time"

	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

// randomKills kills a random part at a random moment, for 30 s or HEADGATE_CHAOS, while requests run and the cluster
// changes.
func randomKills(w *world) {
	length := 30 * time.Second
	var err error
	if text := os.Getenv("HEADGATE_CHAOS"); text != "" {
		if length, err = time.ParseDuration(text); err != nil {
			w.t.Fatalf("HEADGATE_CHAOS: %v; write a duration such as 5m", err)
		}
	}
	random := seed.Rand(w.t)
	l := w.load()
	killed := map[string]int{}
	apiUp := true
	for end := time.Now().Add(length); time.Now().Before(end); {
		if apiUp {
			w.change() // and nobody waits for it
		}
		// A random moment: within the push of the change, between, or long after it.
		pause(time.Duration(random.IntN(600)) * time.Millisecond)
		part := []string{"daemon", "daemon", "master", "master", "worker", "worker", "worker", "API server"}[random.IntN(8)]
		killed[part]++
		switch part {
		case "daemon":
			w.Kill()
			pause(time.Duration(random.IntN(300)) * time.Millisecond)
			w.start()
		case "master":
			killProcesses(w.t, w.anyMaster(random))
		case "worker":
			// With all workers of a dead master killed, too, nobody would be left to listen: that is another test.
			if workers := w.workers(); len(workers) > 1 {
				l.kill(func() { killProcesses(w.t, workers[random.IntN(len(workers))]) })
			}
		case "API server":
			if apiUp {
				w.cluster.Kill(w.t)
			} else {
				w.cluster.Resume(w.t)
			}
			apiUp = !apiUp
		}
	}
	if !apiUp {
		w.cluster.Resume(w.t)
	}
	w.change()
	w.changeServed()
	l.stop()
	w.published()
	w.t.Logf("killed %v within %v", killed, length)
}

// anyMaster waits until there is one: it may have been killed a moment ago.
func (w *world) anyMaster(random *rand.Rand) int {
	w.t.Helper()
	var masters []int
	product.Eventually(w.t, func() error {
		if masters = w.masters(); len(masters) == 0 {
			return errNoMaster
		}
		return nil
	})
	return masters[random.IntN(len(masters))]
}
