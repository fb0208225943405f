package chaos

import (
	"math/rand/v2"
	"os"
	"time"

	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

// testRandomKills kills headgate's daemon, nginx's master, an nginx worker or the API server at random moments, while clients send
// requests and Ingresses change. It runs for 30 s, or for the duration in the environment variable HEADGATE_CHAOS.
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
			w.change() // does not wait until the change is served
		}
		// Depending on the delay, the kill happens while the daemon sends the change to nginx, or shortly or long after that.
		pause(time.Duration(random.IntN(600)) * time.Millisecond)
		// A name is repeated to make that process a more likely victim.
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
			// Spare the last worker. If the master were dead too, nothing would listen, and testNginxKilled covers that case.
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

// randomMaster returns the PID of a random nginx master. If the last master was just killed, it waits for the replacement.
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
