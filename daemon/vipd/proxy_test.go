package vipd

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
	"headgate/sync/nginx/luapush"
	"headgate/vip/speaker"
)

type fakeProxy struct {
	state luapush.State
	err   error
	delay time.Duration // negative: never respond
}

const neverResponds = -1

func (f *fakeProxy) getState(ctx context.Context) (luapush.State, error) {
	if f.delay < 0 {
		<-ctx.Done()
		return luapush.State{}, ctx.Err()
	}
	select {
	case <-time.After(f.delay):
		return f.state, f.err
	case <-ctx.Done():
		return luapush.State{}, ctx.Err()
	}
}

// healthyProxyState has a worker, and a revision other than 0, which means that nginx has received its routes.
func healthyProxyState() luapush.State {
	return luapush.State{Revision: 7, Workers: []luapush.Worker{{PID: 42}}}
}

// newTestProxyCheck returns a health check of f with a timeout of 100 ms. When a response is late, the check diagnoses the given
// cause: the workers are hung, or they are starved of CPU, which extends the timeout to a second.
func newTestProxyCheck(f *fakeProxy, cause stallCause) *proxyCheck {
	return &proxyCheck{
		log: slog.New(slog.DiscardHandler), fetchState: f.getState, close: func() {}, timeout: 100 * time.Millisecond,
		diagnose: func([]int) stallCause { return cause },
		veto:     func() string { return "" }, // no other reason forbids this host to serve
	}
}

func TestProxyHealth(t *testing.T) {
	for name, c := range map[string]struct {
		proxy        fakeProxy
		cause        stallCause // only matters if the response is late
		want         speaker.Health
		wantDuration time.Duration // how long the check takes, on the fake clock
	}{
		"serves": {
			proxy: fakeProxy{state: healthyProxyState()},
			want:  speaker.Health{Ready: true, Reason: "the proxy serves a complete revision"},
		},
		"slow": {
			proxy: fakeProxy{state: healthyProxyState(), delay: 90 * time.Millisecond}, cause: hung,
			want:         speaker.Health{Ready: true, Reason: "the proxy serves a complete revision"},
			wantDuration: 90 * time.Millisecond,
		},
		"hung": {
			proxy: fakeProxy{delay: neverResponds}, cause: hung,
			want:         speaker.Health{Cause: speaker.ProxyUnresponsive, Reason: "the proxy has not responded for 100ms"},
			wantDuration: 100 * time.Millisecond,
		},
		"starved": {
			proxy: fakeProxy{state: healthyProxyState(), delay: 350 * time.Millisecond}, cause: starved,
			want:         speaker.Health{Ready: true, Reason: "the proxy serves a complete revision"},
			wantDuration: 350 * time.Millisecond,
		},
		// The check waits for ten timeouts, but its message always names the length of one.
		"starved too long": {
			proxy: fakeProxy{delay: neverResponds}, cause: starved,
			want:         speaker.Health{Cause: speaker.ProxyUnresponsive, Reason: "the proxy has not responded for 100ms"},
			wantDuration: time.Second,
		},
		"full": {
			proxy: fakeProxy{err: luapush.ErrFull},
			want:  speaker.Health{Ready: true, Reason: "the proxy is running, but has no free connection"},
		},
		"dead": {
			proxy: fakeProxy{err: fmt.Errorf("dial: %w", luapush.ErrUnreachable)},
			want:  speaker.Health{Cause: speaker.ProxyDead, Reason: "the proxy is not running, or does not listen on its control socket"},
		},
		"no revision": {
			proxy: fakeProxy{state: luapush.State{Workers: []luapush.Worker{{PID: 1}}}},
			want:  speaker.Health{Cause: speaker.ProxyDead, Reason: "the proxy has not received its routes yet"},
		},
		"no listener": {
			proxy: fakeProxy{state: luapush.State{Revision: 1, Workers: []luapush.Worker{{PID: 1}}, Listeners: new(0)}},
			want: speaker.Health{
				Cause: speaker.ProxyDead, Reason: "the proxy has no listener yet: the configuration with the listeners was not loaded",
			},
		},
		"no worker": {
			proxy: fakeProxy{state: luapush.State{Revision: 1}},
			want:  speaker.Health{Cause: speaker.ProxyDead, Reason: "the proxy has no running worker"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				noPingOverdue := func() bool { return false }
				got := newTestProxyCheck(&c.proxy, c.cause).checkOnce(t.Context(), noPingOverdue)
				if got != c.want || time.Since(begin) != c.wantDuration {
					t.Errorf("%+v after %s, want %+v after %s", got, time.Since(begin), c.want, c.wantDuration)
				}
			})
		})
	}
}

// The check runs for four seconds, counted from 0. In second 1, a name conflict forbids the host to serve, and in second 2, nginx hangs.
// The check polls many times per second, but must report each state only once.
func TestProxyCheckReportsOnlyChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		inSecond := func(second int) bool { return int(time.Since(begin)/time.Second) == second }
		p := newTestProxyCheck(nil, hung)
		p.fetchState = func(ctx context.Context) (luapush.State, error) {
			proxy := fakeProxy{state: healthyProxyState()}
			if inSecond(2) {
				proxy.delay = neverResponds
			}
			return proxy.getState(ctx)
		}
		p.veto = func() string {
			if inSecond(1) {
				return "another host has this name"
			}
			return ""
		}
		ctx, cancel := context.WithCancel(t.Context())
		var reports []string
		ended := make(chan error)
		go func() {
			ended <- p.run(ctx, func(h speaker.Health) { reports = append(reports, fmt.Sprint(h.Ready, " ", h.Reason)) })
		}()
		time.Sleep(4 * time.Second) // fake time
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		const (
			healthy      = "true the proxy serves a complete revision"
			nameConflict = "false another host has this name"
			hangs        = "false the proxy has not responded for 100ms"
		)
		want := []string{healthy, nameConflict, healthy, hangs, healthy}
		// The healthy report between the two failures is optional, because one failure directly follows the other.
		withoutOptional := []string{healthy, nameConflict, hangs, healthy}
		if !slices.Equal(reports, want) && !slices.Equal(reports, withoutOptional) {
			t.Errorf("reported %q, want %q", reports, want)
		}
	})
}

// An unresponsive worker counts as starved of CPU while it is runnable (state R), and as hung once it is stopped (state T).
func TestDiagnoseTellsStarvedFromHungWorkers(t *testing.T) {
	worker := exec.Command("/bin/sh", "-c", "while :; do :; done")
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = worker.Process.Kill()
		_ = worker.Wait()
	}()
	hasState := func(want byte) bool { return process.ByPID(worker.Process.Pid).State() == want }
	eventually(t, "it runs", func() bool { return hasState('R') && diagnose([]int{worker.Process.Pid}) == starved })
	if err := worker.Process.Signal(unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is stopped", func() bool { return hasState('T') })
	if got := diagnose([]int{worker.Process.Pid}); got != hung {
		t.Error("a stopped worker counts as starved")
	}
	if got := diagnose(nil); got != hung {
		t.Error("an empty list of workers counts as starved")
	}
	if process.ByPID(os.Getpid()).State() == 0 || countRunnableThreads() == 0 {
		t.Error("the states of this host cannot be read")
	}
}

func eventually(t *testing.T, description string, done func() bool) {
	t.Helper()
	deadline := time.Now().Add(10 * time.Second)
	for !done() {
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within 10 s", description)
		}
		time.Sleep(time.Millisecond) // there is no event to wait for
	}
}
