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
)

const asNewHost, asExistingHost = true, false

const (
	plugin     = "plugin tenant.lua"
	directives = "nginx file server/site.conf"
)

// host is one of two simulated edge hosts. It also implements group.Channel by calling its partner's handler directly.
type host struct {
	stateFile string
	partner   *host
	stop      context.CancelFunc

	mu               sync.Mutex
	checker          *Checker
	files            []string
	fault            error
	requestsReceived int
}

func startPair(t *testing.T, files ...string) (established, newcomer *host) {
	established = &host{stateFile: filepath.Join(t.TempDir(), "expected.json"), files: files}
	newcomer = &host{stateFile: filepath.Join(t.TempDir(), "expected.json"), partner: established}
	established.partner = newcomer
	established.start(t, asExistingHost)
	newcomer.start(t, asNewHost)
	return established, newcomer
}

func (h *host) start(t *testing.T, isNew bool) {
	if h.stop != nil {
		h.stop()
		synctest.Wait()
	}
	checker := New(Config{File: h.stateFile, IsNew: isNew, Channel: h, Installed: h.installed, Log: slog.New(slog.DiscardHandler)})
	h.withLock(func() { h.checker = checker })
	var ctx context.Context
	ctx, h.stop = context.WithCancel(t.Context())
	if err := checker.Start(ctx); err != nil {
		t.Fatal(err)
	}
	go func() { _ = checker.Run(ctx) }()
}

func (h *host) withLock(edit func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	edit()
}

func (h *host) setFiles(files ...string) { h.withLock(func() { h.files = files }) }

func (h *host) setFault(err error) { h.withLock(func() { h.fault = err }) }

func (h *host) installed() (files []string, known bool) {
	h.withLock(func() { files = h.files })
	return files, true
}

func (h *host) Members(context.Context) ([]string, error) { return []string{"partner"}, nil }

func (h *host) Call(_ context.Context, _ string, text []byte) (_ []byte, err error) {
	var checker *Checker
	h.partner.withLock(func() {
		h.partner.requestsReceived++
		checker, err = h.partner.checker, h.partner.fault
	})
	w := httptest.NewRecorder()
	checker.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(text)))
	return w.Body.Bytes(), err
}

func (h *host) expectMissingAfter(t *testing.T, wait time.Duration, want ...string) {
	t.Helper()
	<-time.After(wait)
	synctest.Wait()
	if got := h.checker.Missing(); !slices.Equal(got, want) {
		t.Fatalf("the host lacks %q, want %q", got, want)
	}
}

func TestNewHostReportsMissingFilesUntilInstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		established, newcomer := startPair(t, plugin, directives)
		newcomer.expectMissingAfter(t, time.Second, directives, plugin)
		established.expectMissingAfter(t, 0)

		// The list of missing files survives a restart of the new host, even while the established host is unreachable.
		established.setFault(errors.New("its daemon does not run"))
		newcomer.start(t, asExistingHost)
		newcomer.expectMissingAfter(t, time.Minute, directives, plugin)

		newcomer.setFiles(plugin)
		newcomer.expectMissingAfter(t, 0, directives)
		// Once the established host has removed the file `directives`, the new host stops expecting it.
		established.setFault(nil)
		established.setFiles(plugin)
		newcomer.expectMissingAfter(t, time.Minute)

		if _, err := os.Stat(newcomer.stateFile); err == nil {
			t.Error("the state file still exists although no file is missing")
		}
		requestsBefore := established.requestsReceived
		newcomer.expectMissingAfter(t, time.Hour)
		if established.requestsReceived != requestsBefore {
			t.Error("a host that lacks nothing still asks")
		}
	})
}

func TestAHostThatRestartsBeforeItMeetsItsGroupStillAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		established, newcomer := startPair(t, plugin)
		established.setFault(errors.New("its daemon does not run"))
		newcomer.expectMissingAfter(t, time.Hour) // nothing, because the new host has not received a list of files yet
		newcomer.start(t, asExistingHost)         // a restart
		established.setFault(nil)
		if err := newcomer.checker.CatchUp(t.Context()); err != nil {
			t.Fatal(err)
		}
		newcomer.expectMissingAfter(t, 0, plugin)
	})
}

// Once the new host has had all files, no file counts as missing again, even if a file is later added or removed on just one host.
func TestLaterChangesDoNotCountAsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		established, newcomer := startPair(t, plugin)
		newcomer.setFiles(plugin)
		newcomer.expectMissingAfter(t, time.Second)

		established.setFiles(plugin, directives)
		newcomer.expectMissingAfter(t, time.Hour)
		newcomer.setFiles(directives)
		newcomer.start(t, asExistingHost)
		newcomer.expectMissingAfter(t, time.Hour)
		established.expectMissingAfter(t, 0)
	})
}
