// Package episodes overlaps random changes of objects with random faults, on a group of real edge hosts and a real API server.
//
// An episode has three parts: 20 s of changes and faults, the end of all faults, and a wait until the group has settled. Clients send
// requests throughout, and a small model of the objects judges their answers. State carries over from one episode to the next.
//
// With ARP, each such episode is followed by one with a single short fault, which must cost no connection.
//
// A seed fixes the steps and their planned times, but not the timing of the processes. So a failed episode saves what happened.
package episodes

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/internal/retry"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

var (
	labCount     = flag.Int("labs", 2, "how many groups run; they take turns with ARP and BGP, and with two and three hosts")
	episodeCount = flag.Int("episodes", 2, "how many episodes each group runs")
)

const (
	episodeLength     = 20 * time.Second
	changesPerEpisode = 14
	faultsPerEpisode  = 5
	settleTimeout     = 3 * time.Minute
)

func TestMain(m *testing.M) { apiserver.Main(m, product.Headgate) }

func TestEpisodes(t *testing.T) {
	// The hosts' processes end only in the cleanups, which the default action of these signals would skip.
	interrupted, stopListening := signal.NotifyContext(t.Context(), netns.Interruptions()...)
	t.Cleanup(stopListening)
	// The same signal may end `go test`, which reads the output. Unlike an ignored SIGPIPE, a handled one is not inherited by the hosts.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	first := seed.Of(t)
	for labSeed := first; labSeed < first+uint64(*labCount); labSeed++ {
		kind := labKind{usesBGP: labSeed%2 == 0, hosts: 2 + int(labSeed/2%2), isLarge: labSeed%3 != 0}
		t.Run(fmt.Sprintf("seed %d, %s", labSeed, kind), func(t *testing.T) {
			t.Parallel()
			l := newLab(interrupted, t, kind, rand.New(rand.NewPCG(labSeed, 0)))
			l.runEpisode("setup", nil, nil)
			for n := range *episodeCount {
				l.model.forgetHistory()
				l.pods.freeRetired()
				l.runEpisode(fmt.Sprint("episode ", n+1), l.planEpisode(), nil)
				if !kind.usesBGP {
					l.model.forgetHistory()
					l.runShortFault(n + 1)
				}
			}
		})
	}
}

// step is a change, or the beginning or end of a fault.
type step struct {
	at  time.Duration // since the start of the episode
	run func()
}

func (l *lab) planEpisode() (steps []step) {
	for range changesPerEpisode {
		steps = append(steps, step{seed.Duration(l.random, episodeLength), l.drawChange()})
	}
	for range faultsPerEpisode {
		steps = append(steps, l.drawFault()...)
	}
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	return steps
}

// judgeSessions is an additional check, or nil.
func (l *lab) runEpisode(name string, steps []step, judgeSessions func([]session)) {
	l.journal, l.violations = nil, nil
	began := time.Now()
	clients := l.startClients()
	defer clients.stop()
	hasPassed := false
	defer func() { // also after a t.Fatal
		if !hasPassed && l.interrupted.Err() == nil {
			l.t.Errorf("%s has failed; see %s\n%s", name, l.saveEvidence(clients.stop()), strings.Join(l.violations, "\n"))
		}
	}()
	for _, s := range steps {
		l.sleep(time.Until(began.Add(s.at))) // The seed has planned the time.
		s.run()
		l.checkAddresses()
	}
	faultsEnded := time.Now()
	l.note("all faults have ended")
	l.awaitSettled()
	settledIn := time.Since(faultsEnded)
	answers := clients.stop()
	for _, h := range l.hosts {
		h.checkForCrashes()
	}
	if len(l.violations) > 0 { // Later episodes would only repeat these.
		l.t.FailNow()
	}
	l.judge(answers)
	if judgeSessions != nil {
		judgeSessions(clients.sessions)
	}
	l.judgeApplications(clients.sessions)
	l.checkHalfClosedEntries()
	if hasPassed = len(l.violations) == 0; hasPassed {
		l.t.Logf("%s has passed: %d answers, %d sessions, settled in %v", name, len(answers), len(clients.sessions), settledIn.Round(time.Second))
	}
}

func (l *lab) sleep(d time.Duration) {
	if l.interrupted.Err() != nil || !retry.Sleep(l.interrupted, d) {
		l.t.Fatal("interrupted")
	}
}

const timeFormat = "15:04:05.000"

func (l *lab) note(format string, args ...any) {
	l.journal = append(l.journal, time.Now().Format(timeFormat)+" "+fmt.Sprintf(format, args...))
}

func (l *lab) violate(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(l.violations, text) {
		l.violations = append(l.violations, text)
		l.note("violation: %s", text)
	}
}

// saveEvidence returns a folder that outlasts the test.
func (l *lab) saveEvidence(answers []answer) string {
	dir, err := os.MkdirTemp("", "headgate-episode-") // The folder must outlast the test.
	product.Must(l.t, err)
	var lines strings.Builder
	for _, a := range answers {
		fmt.Fprintf(&lines, "%s %s: %s\n", a.at.Format(timeFormat), a.request, a.outcome)
	}
	product.Replace(l.t, filepath.Join(dir, "answers.txt"), lines.String())
	product.Replace(l.t, filepath.Join(dir, "steps.txt"), strings.Join(l.journal, "\n")+"\n\n"+l.model.String())
	for _, h := range l.hosts {
		h.saveState(filepath.Join(dir, h.Name))
	}
	return dir
}
