package reconcile

import (
	"sync/atomic"
	"testing"
	"time"
)

// fakeReachability simulates the probes that find out how this host can reach the pods.
type fakeWays struct {
	changed chan struct{}
	probed  atomic.Bool
}

func (f *fakeWays) Changed() <-chan struct{} { return f.changed }
func (f *fakeWays) Waiting() bool            { return !f.probed.Load() }

// After a start, the control loop must push nothing to nginx until the first probe results have arrived or the wait has timed out.
// Otherwise it could replace working endpoints with unreachable ones.
func TestTheFirstPassWaitsForProbes(t *testing.T) {
	for name, end := range map[string]func(*fakeWays){
		"until they are there": func(f *fakeWays) { f.probed.Store(true); f.changed <- struct{}{} },
		"but not for ever":     func(*fakeWays) { time.Sleep(waysTimeout) }, // simulated time
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, func(t *testing.T, w *world) {
				ways := &fakeWays{changed: make(chan struct{}, 1)}
				w.cfg.Ways = ways
				w.source.set("a")
				w.start()
				w.settle()
				if w.loop.Status().Pushes != 0 {
					t.Fatal("pushed before the first probes")
				}
				end(ways)
				w.settle()
				if w.loop.Status().Pushes != 1 {
					t.Fatal("not pushed")
				}
			})
		})
	}
}
