package proxyupdate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"headgate/group/gossip"
	"headgate/internal/health"
)

// fakeGroup delivers requests to the handlers of the other hosts. The host "old" lacks the topic, and the host "hung" never responds.
type fakeGroup struct {
	others   []string
	handlers map[string]http.Handler
	err      error
}

func (g *fakeGroup) Members(context.Context) ([]string, error) { return g.others, g.err }

func (g *fakeGroup) Call(ctx context.Context, host string, request []byte) ([]byte, error) {
	<-time.After(300 * time.Millisecond) // a slow network makes hosts compete for the same turn
	switch host {
	case "old":
		return nil, gossip.ErrOlderRelease
	case "hung":
		<-ctx.Done()
		return nil, ctx.Err()
	}
	response := httptest.NewRecorder()
	g.handlers[host].ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(request)))
	return response.Body.Bytes(), nil
}

// fakeHost is a host on which OpenSSL has just been updated.
type fakeHost struct {
	*watcher
	disk     comparison
	attempts int          // how often the watcher has tried to switch
	onSwitch func() error // decides the outcome of each attempt
}

func newFakeHost(t *testing.T, group *fakeGroup) *fakeHost {
	h := &fakeHost{disk: comparison{masterPID: 7, replaced: []string{"libssl.so.3"}, diskStamp: "new"}, onSwitch: func() error { return nil }}
	h.watcher = &watcher{
		compare:                 func(context.Context) (comparison, error) { return h.disk, nil },
		enabled:                 func() bool { return true },
		isPackageManagerRunning: func() bool { return false },
		upgrade: func(context.Context) error {
			h.attempts++
			err := h.onSwitch()
			if err == nil {
				h.disk.replaced = nil
			}
			return err
		},
		turns:    &turns{channel: group},
		failures: failureFile(filepath.Join(t.TempDir(), "failure.json")),
		log:      slog.New(slog.DiscardHandler),
	}
	return h
}

func (h *fakeHost) runFor(t *testing.T, duration time.Duration) {
	end := time.Now().Add(duration)
	for time.Now().Before(end) {
		h.check(t.Context())
		<-time.After(checkInterval)
	}
}

// An empty code means that there must be no condition.
func (h *fakeHost) wantAttemptsAndCondition(t *testing.T, attempts int, code health.Code, messagePart string) {
	t.Helper()
	if h.attempts != attempts {
		t.Errorf("got %d attempts, want %d", h.attempts, attempts)
	}
	var got health.Condition
	if conditions := h.status.conditions(); len(conditions) > 0 {
		got = conditions[0]
	}
	if got.Code != code || !strings.Contains(got.Message, messagePart) {
		t.Errorf("got the condition %+v, want %q with %q", got, code, messagePart)
	}
}

func TestTheSwitchWaitsForThePackageManager(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t, &fakeGroup{})
		h.check(t.Context()) // the first check sees a new diskStamp, and so waits in case more files change
		h.isPackageManagerRunning = func() bool { return true }
		h.runFor(t, time.Hour)
		h.wantAttemptsAndCondition(t, 0, health.ProxyUpdatePending, "package manager")
		h.isPackageManagerRunning = func() bool { return false }
		h.runFor(t, time.Minute)
		h.wantAttemptsAndCondition(t, 1, "", "")
	})
}

func TestAFailedUpdateIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t, &fakeGroup{})
		h.onSwitch = func() error { return errors.New("no such symbol") }
		h.runFor(t, 10*time.Minute) // the pauses after the attempts are 30 s, and 1, 2, 4 and 8 minutes, so five attempts fit
		h.wantAttemptsAndCondition(t, 5, health.ProxyUpdateFailed, RestartWarning+". The cause: no such symbol")

		h.disk.diskStamp = "repaired" // When the files change, the watcher retries without waiting for the end of the pause.
		h.onSwitch = func() error { return nil }
		h.runFor(t, 2*checkInterval)
		h.wantAttemptsAndCondition(t, 6, "", "")
	})
}

// Eight hosts get the update at the same time. Each must switch exactly once, and never while another host does.
func TestHostsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 8
		var hosts []*fakeHost
		var switching atomic.Int32
		handlers := map[string]http.Handler{}
		for i := range size {
			// Each host knows the seven other hosts. It also knows "old" and "hung", which must not keep it from switching.
			group := &fakeGroup{others: []string{"old", "hung"}, handlers: handlers}
			for offset := 1; offset < size; offset++ {
				group.others = append(group.others, fmt.Sprint("edge", (i+offset)%size))
			}
			h := newFakeHost(t, group)
			h.onSwitch = func() error {
				if switching.Add(1) > 1 {
					t.Error("two hosts switch at the same time")
				}
				<-time.After(20 * time.Second)
				switching.Add(-1)
				return nil
			}
			handlers[fmt.Sprint("edge", i)] = h.turns.handler()
			hosts = append(hosts, h)
		}
		var all sync.WaitGroup
		for _, h := range hosts {
			all.Go(func() {
				h.runFor(t, time.Hour)
				h.wantAttemptsAndCondition(t, 1, "", "")
			})
		}
		all.Wait()
	})
}

// A host waits for its turn for at most maxTurn, and then switches anyway. In the last case, the VIP process is down, so the host cannot
// even list the others.
func TestNoHostBlocksTheOthersForEver(t *testing.T) {
	for _, c := range []struct {
		name   string
		reason string // a part of the host's status while it waits, or "" if the host must not wait at all
		group  fakeGroup
	}{
		{name: "unknown topic", group: fakeGroup{others: []string{"old"}}},
		{name: "no response", reason: "hung does not respond", group: fakeGroup{others: []string{"hung"}}},
		{name: "a switch that hangs", reason: "until stuck has replaced", group: fakeGroup{others: []string{"stuck"}}},
		{name: "no VIP process", reason: "no VIP process", group: fakeGroup{err: errors.New("no VIP process")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				stuck := &turns{channel: &fakeGroup{}}
				stuck.take(t.Context()) // takes its turn, and never ends it
				c.group.handlers = map[string]http.Handler{"stuck": stuck.handler()}
				h := newFakeHost(t, &c.group)
				h.runFor(t, time.Minute)
				if c.reason != "" {
					h.wantAttemptsAndCondition(t, 0, health.ProxyUpdatePending, c.reason)
					h.runFor(t, maxTurn)
				}
				h.wantAttemptsAndCondition(t, 1, "", "")
			})
		})
	}
}
