package healthcheck

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/test/kit/script"
)

// fakePeers replaces the network in these tests. Every endpoint is healthy, until a test calls setResult.
type fakePeers struct {
	*script.Script[netip.AddrPort, error]
}

func newFakePeers() fakePeers { return fakePeers{script.New[netip.AddrPort, error]()} }

func (p fakePeers) setResult(address string, err error) { p.Set(netip.MustParseAddrPort(address), err) }

func (p fakePeers) checkTimes(address string) []time.Duration {
	return p.Times(netip.MustParseAddrPort(address))
}

func (p fakePeers) check(ctx context.Context, address netip.AddrPort, _ *policy) error {
	return p.Call(ctx, address)
}

func withRunningChecker(t *testing.T, config Config, test func(c *Checker, fake fakePeers)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		fake := newFakePeers()
		c := New(config)
		c.runCheck = fake.check
		script.While(t, c.Run, func() { test(c, fake) })
	})
}

func upstreamCheck(id string, c model.HealthCheck, peers ...string) *compose.Check {
	upstream := &compose.Check{Upstream: model.UpstreamID(id), Check: c}
	for _, p := range peers {
		upstream.Peers = append(upstream.Peers, model.Peer{Address: netip.MustParseAddrPort(p), Weight: 1})
	}
	return upstream
}

func tcpSettings() model.HealthCheck {
	return model.HealthCheck{Protocol: model.ProtocolTCP, Interval: 10 * time.Second, Rise: 2, Fall: 3}
}

func downPeers(c *Checker) string {
	var list []string
	for _, v := range c.Verdicts() {
		list = append(list, v.Upstream+" "+v.Address.String())
	}
	return strings.Join(list, ", ")
}

func expectDownPeers(t *testing.T, c *Checker, want string) {
	t.Helper()
	if got := downPeers(c); got != want {
		t.Errorf("down: %q, want %q", got, want)
	}
}

func consumeChange(c *Checker) bool {
	select {
	case <-c.Changed():
		return true
	default:
		return false
	}
}

func TestAChangeOfOnlyThePortTakesEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const healthyPort = 9090
		c := New(Config{})
		c.runCheck = func(_ context.Context, _ netip.AddrPort, p *policy) error {
			if p.Port != healthyPort {
				return errUnhealthy
			}
			return nil
		}
		script.While(t, c.Run, func() {
			settings := tcpSettings()
			c.SetChecks(sorted.Of(upstreamCheck("n/s/80", settings, "10.0.0.1:80")))
			script.After(time.Minute)
			expectDownPeers(t, c, "n/s/80 10.0.0.1:80")

			settings.Port = healthyPort
			c.SetChecks(sorted.Of(upstreamCheck("n/s/80", settings, "10.0.0.1:80")))
			script.After(time.Minute)
			expectDownPeers(t, c, "")
		})
	})
}

var errUnhealthy = errors.New("status 503, expected 200-399")

func TestFallAndRise(t *testing.T) {
	var logged bytes.Buffer
	log := slog.New(slog.NewTextHandler(&logged, nil))
	withRunningChecker(t, Config{Logger: log}, func(c *Checker, fake fakePeers) {
		fake.setResult("10.0.0.1:80", errUnhealthy)
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", tcpSettings(), "10.0.0.1:80", "10.0.0.2:80")))
		script.After(time.Minute)
		expectDownPeers(t, c, "n/s/80 10.0.0.1:80")
		if !consumeChange(c) {
			t.Error("a verdict changed, but Changed was not signalled")
		}
		// The first check runs within 10 s, and the others about every 10 s.
		if times := fake.checkTimes("10.0.0.1:80"); len(times) < 5 || len(times) > 8 {
			t.Errorf("checked at %v, want 5 to 8 checks", times)
		}
		// The peer recovers. It stays down after one successful check, and is up after the second.
		before := len(fake.checkTimes("10.0.0.1:80"))
		fake.setResult("10.0.0.1:80", nil)
		for len(fake.checkTimes("10.0.0.1:80")) < before+1 {
			script.After(tickInterval)
		}
		script.After(2 * tickInterval) // lets the Checker process the result
		expectDownPeers(t, c, "n/s/80 10.0.0.1:80")
		for len(fake.checkTimes("10.0.0.1:80")) < before+2 {
			script.After(tickInterval)
		}
		script.After(2 * tickInterval)
		expectDownPeers(t, c, "")
		if !consumeChange(c) {
			t.Error("a verdict changed, but Changed was not signalled")
		}
		stats := c.Stats()
		if stats.Up != 2 || stats.Down != 0 {
			t.Errorf("stats %+v, want both endpoints up", stats)
		}
		if stats.WentDown != 1 || stats.CameUp != 1 {
			t.Errorf("stats %+v, want one transition in each direction", stats)
		}
		if stats.Failed == 0 || stats.Succeeded == 0 {
			t.Errorf("stats %+v, want both failed and successful checks", stats)
		}
	})
	for _, want := range []string{
		`level=INFO msg="endpoint is down: its health check fails" upstream=n/s/80 peer=10.0.0.1:80 reason="status 503, ` +
			`expected 200-399" failures=3`,
		`level=INFO msg="endpoint is up again" upstream=n/s/80 peer=10.0.0.1:80 successes=2`,
	} {
		if strings.Count(logged.String(), want) != 1 {
			t.Errorf("want once %q in\n%s", want, logged.String())
		}
	}
}

// Three failures in a row make an endpoint down. One success makes an unknown endpoint up, but an endpoint that is down needs two in a row.
func TestAPeerPassesOnlyWhileItsLatestCheckHasSucceeded(t *testing.T) {
	withRunningChecker(t, Config{}, func(c *Checker, fake fakePeers) {
		const id, peer = "shop/web/80", "10.0.0.1:80"
		expectAfter := func(wait time.Duration, want bool, when string) {
			t.Helper()
			<-time.After(wait)
			synctest.Wait()
			if got := c.Passing(id)[peer]; got != want {
				t.Errorf("%s: got %v, want %v", when, got, want)
			}
		}
		const oneCheck = 11 * time.Second // At most two checks fit into this time, and only three make a peer down.
		c.SetChecks(sorted.Of(upstreamCheck(id, tcpSettings(), peer)))
		expectAfter(0, false, "before the first check")
		expectAfter(oneCheck, true, "after a success")
		fake.setResult(peer, errors.New("refused"))
		expectAfter(oneCheck, false, "after a failure")
		expectDownPeers(t, c, "")
		fake.setResult(peer, nil)
		expectAfter(oneCheck, true, "after another success")
		c.SetChecks(sorted.List[*compose.Check]{})
		expectAfter(0, false, "without a health check")
	})
}

func TestOnlyConsecutiveResultsChangeTheState(t *testing.T) {
	for _, c := range []struct {
		results string // "." is a success, and "x" a failure
		want    state
	}{
		{"", unknown}, {".", up}, {"x", unknown}, {"xx", unknown}, {"xxx", down},
		{"xx.xx", up}, {"xx.xxx", down}, {"xxx.", down}, {"xxx..", up}, {"xxx.x.", down}, {"xxx.x..", up}, {"xxx..xx", up},
	} {
		p := &probe{policy: &policy{HealthCheck: tcpSettings()}}
		var changes int
		for _, result := range c.results {
			var failure error
			if result == 'x' {
				failure = errUnhealthy
			}
			if p.recordResult(failure) {
				changes++
			}
		}
		if p.state != c.want {
			t.Errorf("%q: state %d, want %d after %d changes", c.results, p.state, c.want, changes)
		}
	}
}

func TestRemainingPeersKeepTheirStateAndSchedule(t *testing.T) {
	withRunningChecker(t, Config{}, func(c *Checker, fake fakePeers) {
		fake.setResult("10.0.0.1:80", errUnhealthy)
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", tcpSettings(), "10.0.0.1:80")))
		script.After(time.Minute)
		expectDownPeers(t, c, "n/s/80 10.0.0.1:80")
		before := fake.checkTimes("10.0.0.1:80")

		// Add two other peers. The first peer must stay down, and its checks must stay 10 s apart.
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", tcpSettings(), "10.0.0.1:80", "10.0.0.3:80"),
			upstreamCheck("n/t/80", tcpSettings(), "10.0.0.4:80")))
		script.After(11 * time.Second)
		expectDownPeers(t, c, "n/s/80 10.0.0.1:80")
		got := fake.checkTimes("10.0.0.1:80")
		if len(got) == len(before) {
			t.Error("not asked within an interval")
		}
		for i := len(before); i < len(got); i++ { // one or two checks fall within the 11 s
			if gap := got[i] - got[i-1]; gap < 9500*time.Millisecond || gap > 10500*time.Millisecond {
				t.Errorf("asked again after %s, want 10s ± 5 %%", gap)
			}
		}
		slower := tcpSettings()
		slower.Interval = 20 * time.Second
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", slower, "10.0.0.1:80", "10.0.0.3:80")))
		script.After(time.Second)
		expectDownPeers(t, c, "n/s/80 10.0.0.1:80") // the settings have changed, but the verdict stays until new results change it

		c.SetChecks(sorted.List[*compose.Check]{})
		script.After(time.Second)
		expectDownPeers(t, c, "")
		asked := len(fake.checkTimes("10.0.0.3:80"))
		script.After(time.Hour)
		if got := len(fake.checkTimes("10.0.0.3:80")); got != asked {
			t.Error("a removed peer is still checked")
		}
		if got := c.Stats(); got.Up+got.Down+got.Unknown != 0 {
			t.Errorf("stats %+v", got)
		}
	})
}

// Two upstreams, "n/s/80" and "n/s/80#1", have the same endpoint and the same settings. They must share one probe.
func TestIdenticalChecksShareAProbe(t *testing.T) {
	withRunningChecker(t, Config{}, func(c *Checker, fake fakePeers) {
		fake.setResult("10.0.0.1:80", errUnhealthy)
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", tcpSettings(), "10.0.0.1:80"), upstreamCheck("n/s/80#1", tcpSettings(), "10.0.0.1:80")))
		script.After(time.Minute)
		expectDownPeers(t, c, "n/s/80 10.0.0.1:80, n/s/80#1 10.0.0.1:80")
		if got := len(fake.checkTimes("10.0.0.1:80")); got > 8 { // one probe makes about 6 checks in a minute, and two would make 12
			t.Errorf("asked %d times in a minute", got)
		}
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80#1", tcpSettings(), "10.0.0.1:80")))
		script.After(time.Second)
		expectDownPeers(t, c, "n/s/80#1 10.0.0.1:80")
	})
}

// An Ingress with its own load-balancing settings creates a variant of the upstream ("#…") with the same peers. This test extends the
// previous one: the shared probe counts once in the statistics, and the two upstreams stop sharing it when their health checks differ.
func TestVariantsOfAServiceShareProbes(t *testing.T) {
	withRunningChecker(t, Config{}, func(c *Checker, fake fakePeers) {
		const address = "10.0.0.1:80"
		usual := upstreamCheck("n/s/80", tcpSettings(), address)
		variant := upstreamCheck("n/s/80#0a1b2c3d", tcpSettings(), address)
		fake.setResult(address, errUnhealthy)
		c.SetChecks(sorted.Of(usual, variant))
		script.After(10 * time.Minute)
		expectDownPeers(t, c, "n/s/80 "+address+", n/s/80#0a1b2c3d "+address)
		// One probe makes about 60 checks, depending on the jitter.
		if n := len(fake.checkTimes(address)); n < 55 || n > 66 {
			t.Errorf("asked %d times in 10 min, want about 60", n)
		}
		if got := c.Stats(); got.Down != 1 {
			t.Errorf("%d peers down, want 1", got.Down)
		}
		// When one upstream is removed, the other keeps the verdict.
		c.SetChecks(sorted.Of(variant))
		script.After(time.Second)
		expectDownPeers(t, c, "n/s/80#0a1b2c3d "+address)
		// With different settings, each upstream has its own probe. In 10 minutes, that makes 120 checks at 5 s, and 60 checks at 10 s.
		other := tcpSettings()
		other.Interval = 5 * time.Second
		before := len(fake.checkTimes(address))
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", other, address), variant))
		script.After(10 * time.Minute)
		if n := len(fake.checkTimes(address)) - before; n < 165 || n > 195 {
			t.Errorf("asked %d times in 10 min, want about 180", n)
		}
	})
}

// If many peers are added at once, their checks must be spread evenly over the interval, and each peer must keep its interval.
func TestEvenSpread(t *testing.T) {
	const peers, minutes = 1000, 5
	withRunningChecker(t, Config{}, func(c *Checker, fake fakePeers) {
		upstream := upstreamCheck("n/s/80", tcpSettings())
		for i := range peers {
			upstream.Peers = append(upstream.Peers,
				model.Peer{Address: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), 80), Weight: 1})
		}
		c.SetChecks(sorted.Of(upstream))
		script.After(minutes * time.Minute)
		bySecond := map[int]int{}
		for _, times := range fake.AllTimes() {
			for i, at := range times {
				bySecond[int(at/time.Second)]++
				if i > 0 {
					if gap := at - times[i-1]; gap < 9*time.Second || gap > 11*time.Second {
						t.Fatalf("asked again after %s", gap)
					}
				}
			}
		}
		for second := range minutes*60 - 1 { // leave out the last second
			// 1,000 checks in 10 s are 100 per second. The bounds allow for 5 standard deviations, and for the checks of one more tick.
			if got := bySecond[second]; got < 50 || got > 170 {
				t.Errorf("second %d: %d checks", second, got)
			}
		}
	})
}

func TestNeverMoreThanConcurrency(t *testing.T) {
	withRunningChecker(t, Config{Concurrency: 3}, func(c *Checker, fake fakePeers) {
		// Six peers are due every second, but a check takes 3 s. So all three slots stay busy, and checks run late.
		fake.SetDelay(3 * time.Second)
		fast := tcpSettings()
		fast.Interval = time.Second
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", fast,
			"10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80", "10.0.0.4:80", "10.0.0.5:80", "10.0.0.6:80")))
		script.After(time.Minute)
		if _, peak := fake.Running(); peak != 3 {
			t.Errorf("%d checks at once", peak)
		}
		for a, times := range fake.AllTimes() {
			if len(times) < 8 { // the most overdue check runs first, so no peer starves
				t.Errorf("%s was asked %d times", a, len(times))
			}
		}
		if got := c.Stats(); got.Running != 3 || got.Late == 0 {
			t.Errorf("stats %+v", got)
		}
	})
}

func TestACheckThatOutlivesTheLastPeerStopsCountingAsRunning(t *testing.T) {
	withRunningChecker(t, Config{}, func(c *Checker, fake fakePeers) {
		fake.SetDelay(time.Hour)
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", tcpSettings(), "10.0.0.1:80")))
		script.After(time.Minute)
		c.SetChecks(sorted.List[*compose.Check]{})
		script.After(time.Hour) // the hanging check ends during this time
		if n := c.Stats().Running; n != 0 {
			t.Errorf("%d checks count as running", n)
		}
	})
}

func TestShutdownWaitsForNoTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFakePeers()
		fake.SetDelay(time.Hour)
		c := New(Config{})
		c.runCheck = fake.check
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- c.Run(ctx) }()
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", tcpSettings(), "10.0.0.1:80")))
		script.After(time.Minute)
		if running, _ := fake.Running(); running != 1 {
			t.Fatalf("%d checks run", running)
		}
		before := time.Now()
		cancel()
		if err := <-ended; err != nil || time.Since(before) != 0 {
			t.Errorf("Run ended with %v after %s", err, time.Since(before))
		}
	})
}

func TestLocalResourceShortageDoesNotMarkPeersDown(t *testing.T) {
	var logged bytes.Buffer
	withRunningChecker(t, Config{Logger: slog.New(slog.NewTextHandler(&logged, nil))}, func(c *Checker, fake fakePeers) {
		fake.setResult("10.0.0.1:80", fmt.Errorf("%w: too many open files", errNoResources))
		c.SetChecks(sorted.Of(upstreamCheck("n/s/80", tcpSettings(), "10.0.0.1:80")))
		script.After(time.Hour)
		expectDownPeers(t, c, "")
		// An inconclusive check counts neither as a success nor as a failure.
		if got := c.Stats(); got.Inconclusive < 100 || got.Failed != 0 || got.Unknown != 1 {
			t.Errorf("stats %+v", got)
		}
	})
	if n := strings.Count(logged.String(), "level=WARN"); n != 1 {
		t.Errorf("logged %d times:\n%s", n, logged.String())
	}
}

func TestLoggingOfMassFailuresIsRateLimited(t *testing.T) {
	var logged bytes.Buffer
	withRunningChecker(t, Config{Logger: slog.New(slog.NewTextHandler(&logged, nil))}, func(c *Checker, fake fakePeers) {
		upstream := upstreamCheck("n/s/80", tcpSettings())
		for i := range 1000 {
			a := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), 80)
			upstream.Peers = append(upstream.Peers, model.Peer{Address: a, Weight: 1})
			fake.setResult(a.String(), errUnhealthy)
		}
		c.SetChecks(sorted.Of(upstream))
		script.After(3 * time.Minute)
		if got := len(c.Verdicts()); got != 1000 {
			t.Errorf("%d are down", got)
		}
	})
	// The Checker logs at most linesPerWindow changes in each time window, and the failures may fall into two windows.
	if n := strings.Count(logged.String(), "endpoint is down"); n < linesPerWindow || n > 2*linesPerWindow {
		t.Errorf("%d lines", n)
	}
	if !strings.Contains(logged.String(), "more endpoints changed than are logged one by one") {
		t.Error("the summary line is missing")
	}
}

// A stall is a time in which the daemon got no CPU. A check may then time out although its endpoint is healthy. A stall counts as a
// possible cause of a timeout if it lasted at least a quarter of that timeout.
func TestStalls(t *testing.T) {
	at := func(d time.Duration) time.Time { return time.Unix(100, 0).Add(d) }
	var s stallDetector
	// Only a gap of more than two tick intervals is a stall, and none of these ticks follows such a gap.
	const lastTick = 4 * tickInterval
	for _, d := range []time.Duration{0, tickInterval, 2 * tickInterval, 2*tickInterval + time.Millisecond, lastTick} {
		if s.observe(at(d)) != 0 {
			t.Errorf("nothing stalled at %s", d)
		}
	}
	totalAtCheckStart := s.total // a check notes the sum of all stalls so far when it starts
	// The next tick comes after a whole second. One tick interval of that gap is normal, and the rest is a stall.
	if got, want := s.observe(at(lastTick+time.Second)), time.Second-tickInterval; got != want {
		t.Errorf("missed %s, want %s", got, want)
	}
	if !s.mayExplainTimeout(totalAtCheckStart, time.Second) || !s.mayExplainTimeout(totalAtCheckStart, 3*time.Second) {
		t.Error("a stall of almost 1s must explain timeouts of 1s and 3s")
	}
	if s.mayExplainTimeout(totalAtCheckStart, 5*time.Second) {
		t.Error("a stall of almost 1s must not explain a timeout of 5s")
	}
	if s.mayExplainTimeout(s.total, time.Second) {
		t.Error("a stall must not explain the timeout of a check that started after it")
	}
	s.pause() // the Checker calls this when it stops ticking on purpose
	if s.observe(at(time.Hour)) != 0 {
		t.Error("a pause is no stall")
	}
}

// After any sequence of configuration changes and check results, the verdicts must be sorted and concern only wanted peers,
// and the statistics must count each probe once.
func TestVerdictsFollowAnyHistory(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		withRunningChecker(t, Config{Concurrency: 4}, func(c *Checker, fake fakePeers) {
			addresses := []string{"10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"}
			for range rapid.IntRange(1, 12).Draw(r, "steps") {
				for _, a := range addresses {
					fake.setResult(a, rapid.SampledFrom([]error{nil, errUnhealthy}).Draw(r, a))
				}
				var wanted sorted.List[*compose.Check]
				wantedPeers := map[string]bool{}
				probes := map[string]bool{}
				for _, id := range []string{"a", "b", "c"} {
					if !rapid.Bool().Draw(r, id) {
						continue
					}
					settings := tcpSettings()
					settings.Interval = rapid.SampledFrom([]time.Duration{time.Second, 5 * time.Second}).Draw(r, "interval")
					var peers []string
					for _, a := range addresses {
						if rapid.Bool().Draw(r, "peer") {
							peers = append(peers, a)
							wantedPeers[id+" "+a] = true
							probes[a+settings.Interval.String()] = true // equal checks of one address share a probe
						}
					}
					wanted = wanted.With(upstreamCheck(id, settings, peers...))
				}
				c.SetChecks(wanted)
				script.After(time.Duration(rapid.IntRange(1, 40_000).Draw(r, "ms")) * time.Millisecond)
				verdicts := c.Verdicts()
				for _, v := range verdicts {
					if !v.Down || !wantedPeers[v.Upstream+" "+v.Address.String()] {
						r.Fatalf("a verdict for a peer that is not wanted: %+v", v)
					}
				}
				byUpstreamAndAddress := func(a, b snapshot.Verdict) int {
					return strings.Compare(a.Upstream+a.Address.String(), b.Upstream+b.Address.String())
				}
				if !slices.IsSortedFunc(verdicts, byUpstreamAndAddress) {
					r.Fatalf("not sorted: %v", verdicts)
				}
				if got := c.Stats(); got.Up+got.Down+got.Unknown != len(probes) {
					r.Fatalf("%+v for %d probes", got, len(probes))
				}
			}
		})
	})
}
