package nodeprobe

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"headgate/gateway/reach"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
)

type targetsByKey = map[reach.ProbeKey][]netip.AddrPort

var (
	key    = reach.ProbeKey{Node: "n1"}
	pod    = netip.MustParseAddrPort("10.244.1.5:80") // a target whose outcome the test chooses
	silent = netip.MustParseAddrPort("10.244.1.6:80") // a target that always times out
)

// testProber is a Prober on a simulated network with a fake clock. By default, a round starts every 10 s, and a connection times out after
// 2 s.
type testProber struct {
	*Prober
	outcome           atomic.Value // the result of connections to pod; all other connections time out
	attempts, changes atomic.Int64 // the number of connection attempts, and of changes that the Prober has signalled
}

func withTestProber(t *testing.T, test func(*testing.T, *testProber)) {
	synctest.Test(t, func(t *testing.T) {
		prober := &testProber{}
		prober.outcome.Store(reach.ProbeConnected)
		prober.Prober = New(Config{Changed: func() { prober.changes.Add(1) }})
		prober.connect = func(ctx context.Context, target netip.AddrPort, timeout time.Duration) (reach.Outcome, time.Duration) {
			prober.attempts.Add(1)
			if target == pod {
				return prober.outcome.Load().(reach.Outcome), 0
			}
			select {
			case <-ctx.Done():
				return inconclusive, 0
			case <-time.After(timeout):
				return reach.ProbeTimedOut, 0
			}
		}
		go func() { _ = prober.Run(t.Context()) }()
		test(t, prober)
	})
}

func (tp *testProber) expectAfter(t *testing.T, d time.Duration, want string) {
	t.Helper()
	<-time.After(d)
	synctest.Wait()
	got := "unknown"
	if p, known := tp.Results()[key]; known {
		got = "down"
		if p.Up {
			got = "up"
		}
	}
	if got != want {
		t.Fatalf("%s, want %s", got, want)
	}
}

// A node's first round decides its first verdict. After that, a node goes down after three failed rounds, and up after two successful ones.
// Such confirming rounds are one second apart.
func TestRiseAndFall(t *testing.T) {
	withTestProber(t, func(t *testing.T, prober *testProber) {
		prober.Set(targetsByKey{key: {pod}})
		prober.expectAfter(t, 0, "up")
		prober.Set(targetsByKey{key: {pod}}) // setting the same targets again must not cause an extra round
		prober.expectAfter(t, time.Minute, "up")
		// There is one round at the start, and six in the minute. Only the first has changed the result.
		if a, c := prober.attempts.Load(), prober.changes.Load(); a != 7 || c != 1 {
			t.Errorf("a quiet minute: %d attempts and %d changes, want 7 and 1", a, c)
		}
		prober.outcome.Store(reach.ProbeUnreachable)
		prober.Recheck(key, reach.ProbeKey{Node: "unknown"}) // starts a round at once, and ignores the unknown node
		prober.expectAfter(t, time.Second, "up")             // two failed rounds so far
		prober.expectAfter(t, time.Second, "down")
		prober.outcome.Store(reach.ProbeReset)     // a reset proves that the network path works
		prober.expectAfter(t, time.Second, "down") // one successful round so far
		prober.expectAfter(t, time.Second, "up")
		prober.outcome.Store(inconclusive) // says nothing about the path, so the verdict stays
		prober.expectAfter(t, time.Minute, "up")
	})
}

func TestOneAnswerIsEnough(t *testing.T) {
	withTestProber(t, func(t *testing.T, prober *testProber) {
		prober.Set(targetsByKey{key: {silent, silent, silent, pod}}) // only the first three targets are probed
		prober.expectAfter(t, time.Second, "unknown")
		prober.expectAfter(t, time.Second, "down") // the three attempts have timed out after 2 s
		prober.Set(targetsByKey{key: {silent, pod}})
		// Going up takes two rounds, confirmDelay apart. In each round, the prober waits stragglerGrace for the silent target after pod has
		// responded.
		prober.expectAfter(t, confirmDelay+2*stragglerGrace, "up")
		prober.Set(targetsByKey{key: {silent}})
		prober.expectAfter(t, time.Second, "up") // new targets do not reset the verdict
	})
}

func TestRemovedKeyIsForgotten(t *testing.T) {
	withTestProber(t, func(t *testing.T, prober *testProber) {
		prober.Set(targetsByKey{key: {silent}})
		prober.expectAfter(t, time.Second, "unknown")
		prober.Set(nil) // while the key's probe is still running
		prober.expectAfter(t, time.Minute, "unknown")
		if n := prober.attempts.Load(); n != 1 {
			t.Errorf("%d attempts", n)
		}
	})
}

func TestThousandSilentNodes(t *testing.T) {
	withTestProber(t, func(t *testing.T, prober *testProber) {
		all := targetsByKey{}
		for i := range 1000 {
			all[reach.ProbeKey{Node: fmt.Sprint("n", i)}] = slices.Repeat([]netip.AddrPort{silent}, 3)
		}
		prober.Set(all)
		prober.expectAfter(t, time.Second, "unknown")
		// At most maxConcurrentRounds nodes are probed at a time, each at its three targets.
		if n := prober.attempts.Load(); n != 3*maxConcurrentRounds {
			t.Errorf("%d connections at a time", n)
		}
		prober.expectAfter(t, 7*time.Second, "down") // 8 s in total: four batches of up to 256 nodes, with a timeout of 2 s each
		if n := len(prober.Results()); n != len(all) {
			t.Errorf("%d verdicts", n)
		}
	})
}

// On the node, port 80 is open and port 81 is closed. A firewall drops port 82 and rejects port 83. The last two targets have no route.
func TestOutcomesOfARealKernel(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	lan, edge, node := netns.NewLAN(t), netns.New(t), netns.New(t)
	lan.Join(t, edge, "eth0", netip.MustParsePrefix("10.50.0.2/24"), netip.MustParsePrefix("fd00::2/64"))
	lan.Join(t, node, "eth0", netip.MustParsePrefix("10.50.0.11/24"), netip.MustParsePrefix("fd00::11/64"))
	nft := exec.Command("nft", "-f", "-")
	nft.Stdin = strings.NewReader(
		"table inet t {\nchain c {\ntype filter hook input priority 0\ntcp dport 82 drop\ntcp dport 83 reject\n}\n}\n")
	err := node.Do(func() error {
		l, err := net.Listen("tcp", "[::]:80")
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = l.Close() })
		return nft.Run()
	})
	if err != nil {
		t.Fatal(err)
	}
	for target, want := range map[string]reach.Outcome{
		"10.50.0.11:80": reach.ProbeConnected, "[fd00::11]:80": reach.ProbeConnected,
		"10.50.0.11:81": reach.ProbeReset, "[fd00::11]:81": reach.ProbeReset,
		"10.50.0.11:82": reach.ProbeTimedOut, "[fd00::11]:82": reach.ProbeTimedOut,
		"10.50.0.11:83": reach.ProbeICMPRejected, "[fd00::11]:83": reach.ProbeICMPRejected,
		"10.51.0.11:80": reach.ProbeUnreachable, "[fd01::11]:80": reach.ProbeUnreachable,
	} {
		timeout := time.Minute
		if want == reach.ProbeTimedOut {
			timeout = time.Second
		}
		_ = edge.Do(func() error {
			began := time.Now()
			got, _ := connect(t.Context(), netip.MustParseAddrPort(target), timeout)
			t.Logf("%s: %s after %s", target, got, time.Since(began))
			if got != want {
				t.Errorf("%s: want %s", target, want)
			}
			return nil
		})
	}
}
