package missingfiles

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"headgate/group/gossip"
)

const (
	plugin     = "plugin tenant.lua"
	directives = "nginx file server/site.conf"
)

// host is one of two simulated edge hosts. It also implements group.Channel by calling its partner's handler directly.
type host struct {
	file    string
	partner *host
	stop    context.CancelFunc

	mu      sync.Mutex
	checker *Checker
	files   []string // the names of the installed files
	fault   error    // if set, requests to this host fail with this error
	asked   int
}

// startPair starts an established host that has the given files, and a new host that has none.
func newPair(t *testing.T, files ...string) (old, fresh *host) {
	old = &host{file: filepath.Join(t.TempDir(), "expected.json"), files: files}
	fresh = &host{file: filepath.Join(t.TempDir(), "expected.json"), partner: old}
	old.partner = fresh
	old.start(t, false)
	fresh.start(t, true)
	return old, fresh
}

// start starts or restarts the host's Checker. The state file survives a restart.
func (h *host) start(t *testing.T, isNew bool) {
	if h.stop != nil {
		h.stop()
		synctest.Wait()
	}
	checker := New(Config{File: h.file, IsNew: isNew, Channel: h, Installed: h.installed, Log: slog.New(slog.DiscardHandler)})
	h.change(func() { h.checker = checker })
	var ctx context.Context
	ctx, h.stop = context.WithCancel(t.Context())
	if err := checker.Start(ctx); err != nil {
		t.Fatal(err)
	}
	go func() { _ = checker.Run(ctx) }()
}

func (h *host) change(edit func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	edit()
}

func (h *host) install(files ...string) { h.change(func() { h.files = files }) }

func (h *host) fail(err error) { h.change(func() { h.fault = err }) }

func (h *host) installed() (files []string, known bool) {
	h.change(func() { files = h.files })
	return files, true
}

func (h *host) Members(context.Context) ([]string, error) { return []string{"partner"}, nil }

func (h *host) Ask(_ context.Context, _ string, text []byte) (_ []byte, err error) {
	var checker *Checker
	h.partner.change(func() {
		h.partner.asked++
		checker, err = h.partner.checker, h.partner.fault
	})
	w := httptest.NewRecorder()
	checker.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(text)))
	return w.Body.Bytes(), err
}

// expectMissingAfter advances the fake clock by wait, and checks that exactly the files in want are reported as missing.
func (h *host) lacksAfter(t *testing.T, wait time.Duration, want ...string) {
	t.Helper()
	<-time.After(wait)
	synctest.Wait()
	if got := h.checker.Lacks(); !slices.Equal(got, want) {
		t.Fatalf("the host lacks %q, want %q", got, want)
	}
}

func TestANewHostLacksTheFilesOfItsGroupUntilItHasThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, fresh := newPair(t, plugin, directives)
		fresh.lacksAfter(t, time.Second, directives, plugin)
		old.lacksAfter(t, 0)

		// The list survives a restart, even while the partner is unreachable.
		old.fail(errors.New("its daemon does not run"))
		fresh.start(t, false)
		fresh.lacksAfter(t, time.Minute, directives, plugin)

		fresh.install(plugin)
		fresh.lacksAfter(t, 0, directives)
		// A file that is removed from the partner is no longer expected.
		old.fail(nil)
		old.install(plugin)
		fresh.lacksAfter(t, time.Minute)

		if _, err := os.Stat(fresh.file); err == nil {
			t.Error("the state file still exists although no file is missing")
		}
		asked := old.asked
		if fresh.lacksAfter(t, time.Hour); old.asked != asked {
			t.Error("a host that lacks nothing still asks")
		}
	})
}

func TestAHostThatRestartsBeforeItMeetsItsGroupStillAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, fresh := newPair(t, plugin)
		old.fail(errors.New("its daemon does not run"))
		fresh.lacksAfter(t, time.Hour)
		fresh.start(t, false)
		old.fail(nil)
		if err := fresh.checker.CatchUp(t.Context()); err != nil {
			t.Fatal(err)
		}
		fresh.lacksAfter(t, 0, plugin)
	})
}

// Once the new host has had all files, adding or removing a file on just one host must not make it count as missing.
func TestARollingChangeIsNoLack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, fresh := newPair(t, plugin)
		fresh.install(plugin)
		fresh.lacksAfter(t, time.Second)

		old.install(plugin, directives)
		fresh.lacksAfter(t, time.Hour)
		fresh.install(directives)
		fresh.start(t, false)
		fresh.lacksAfter(t, time.Hour)
		old.lacksAfter(t, 0)
	})
}

// A partner that is too old to list its files counts as having none, even after its upgrade.
func TestNothingIsExpectedOfAnOlderRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, fresh := newPair(t, plugin)
		old.fail(gossip.ErrOlderRelease)
		fresh.lacksAfter(t, time.Second)
		old.fail(nil)
		fresh.lacksAfter(t, time.Hour)
	})
}
