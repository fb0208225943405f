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

// host is one of a pair.
type host struct {
	file    string
	partner *host
	stop    context.CancelFunc

	mu      sync.Mutex
	checker *Checker
	files   []string
	fault   error // what its partner gets instead of an answer
	asked   int
}

// newPair starts a host that has served for a long time, and a new one without files.
func newPair(t *testing.T, files ...string) (old, fresh *host) {
	old = &host{file: filepath.Join(t.TempDir(), "expected.json"), files: files}
	fresh = &host{file: filepath.Join(t.TempDir(), "expected.json"), partner: old}
	old.partner = fresh
	old.start(t, false)
	fresh.start(t, true)
	return old, fresh
}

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

		old.fail(errors.New("its daemon does not run"))
		fresh.start(t, false)
		fresh.lacksAfter(t, time.Minute, directives, plugin)

		fresh.install(plugin)
		fresh.lacksAfter(t, 0, directives)
		old.fail(nil)
		old.install(plugin)
		fresh.lacksAfter(t, time.Minute)

		if _, err := os.Stat(fresh.file); err == nil {
			t.Error("the file stays although nothing is expected")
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

func TestNothingIsExpectedOfAnOlderRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, fresh := newPair(t, plugin)
		old.fail(gossip.ErrOlderRelease)
		fresh.lacksAfter(t, time.Second)
		old.fail(nil)
		fresh.lacksAfter(t, time.Hour)
	})
}
