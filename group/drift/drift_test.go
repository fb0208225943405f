package drift

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"headgate/group"
)

// Hosts differ briefly while a change spreads, so a Comparer reports a difference only after both hosts have been unchanged for 8 s. The
// tests wait 20 s for that. If one host keeps changing, the report comes once the other has been unchanged for a minute.

// edgeHost is one of two simulated edge hosts that compare their state. It also implements the channel to the other host.
type edgeHost struct {
	*Comparer
	other            *edgeHost
	requestsReceived atomic.Int32
	down             atomic.Bool

	mu      sync.Mutex
	version string
	state   map[string]string // the items to compare: a value for each name, such as "1" for "host 7"
	edits   int
}

// newPair starts the edge hosts a and b, and lets them compare their state. Both have the same 1,000 items, named "host 0" to "host 999".
// In those names, "host" means a served hostname, and not an edge host.
func newPair(t *testing.T) (a, b *edgeHost) {
	a, b = new(edgeHost), new(edgeHost)
	a.other, b.other = b, a
	for name, h := range map[string]*edgeHost{"a": a, "b": b} {
		h.version, h.state = "0.3", map[string]string{}
		for i := range 1000 {
			h.state[fmt.Sprint("host ", i)] = "1"
		}
		h.Comparer = New(Config{Host: name, Channel: h, Stamp: h.stamp, Facts: h.readFacts})
	}
	for _, h := range []*edgeHost{a, b} {
		go func() { _ = h.Run(t.Context()) }()
		advanceTime(2 * time.Second) // The two hosts start at different times, as real hosts do.
	}
	advanceTime(3 * interval)
	return a, b
}

func advanceTime(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (h *edgeHost) stamp() any {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.edits
}

// If h.state is nil, the host does not know that part yet.
func (h *edgeHost) readFacts() Facts {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.state == nil {
		return Facts{Version: h.version}
	}
	return Facts{Version: h.version, Items: map[Part]Items{State: maps.All(maps.Clone(h.state))}}
}

// The name "version" also changes the host's version.
func (h *edgeHost) set(name, value string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.state[name] = value
	h.edits++
	if name == "version" {
		h.version = value
	}
}

func (h *edgeHost) Members(context.Context) ([]string, error) { return []string{h.other.cfg.Host}, nil }

func (h *edgeHost) Call(_ context.Context, _ string, text []byte) ([]byte, error) {
	h.other.requestsReceived.Add(1)
	if h.other.down.Load() || h.down.Load() {
		return nil, errors.New("its daemon does not run")
	}
	w := httptest.NewRecorder()
	h.other.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(text)))
	return w.Body.Bytes(), nil
}

func (h *edgeHost) requireDifferences(t *testing.T, want string) {
	t.Helper()
	compared, differences := h.Differences()
	if compared != 1 {
		t.Fatalf("%s has compared itself with %d hosts, want 1", h.cfg.Host, compared)
	}
	got := strings.Trim(fmt.Sprint(differences), "[]")
	if got != want {
		t.Fatalf("%s reports the differences %q, want %q", h.cfg.Host, got, want)
	}
}

// Hosts exchange no requests while nothing changes. Changes that reach the two hosts 0.7 s apart must never be reported.
func TestChangesThatSpreadAreNoDifference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		before := b.requestsReceived.Load()
		advanceTime(time.Hour)
		if b.requestsReceived.Load() != before {
			t.Error("the hosts exchange requests although nothing has changed")
		}
		for i := range 200 {
			for _, h := range []*edgeHost{a, b} {
				h.set("host 1", fmt.Sprint(i))     // this item changes all the time
				h.set(fmt.Sprint("host ", i), "2") // each of these items changes once
				advanceTime(700 * time.Millisecond)
				a.requireDifferences(t, "")
				b.requireDifferences(t, "")
			}
		}
	})
}

func TestDifferenceIsReportedUntilResolved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		b.set("host 7", "2")
		b.set("host new", "1")
		advanceTime(20 * time.Second)
		a.requireDifferences(t, "the served state on b differs from this host's: host 7, host new")
		a.set("host 7", "2")
		a.set("host new", "1")
		advanceTime(interval)
		a.requireDifferences(t, "")
		b.requireDifferences(t, "")
	})
}

func TestStuckHostIsReportedWhileItemKeepsChanging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := newPair(t)
		// Host a changes every second, while b is stuck. After a minute, that must be reported.
		for i := range 80 {
			a.set("host 7", fmt.Sprint("edit ", i))
			advanceTime(time.Second)
		}
		a.requireDifferences(t, "the served state on b differs from this host's: host 7")
	})
}

// A host whose daemon is down keeps serving its old state. That becomes a difference only when the other host's state changes.
func TestDownDaemonIsReportedAfterMissedChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		b.down.Store(true)
		advanceTime(time.Minute)
		a.requireDifferences(t, "")
		a.set("host 7", "2")
		advanceTime(20 * time.Second)
		a.requireDifferences(t, "the daemon on b does not answer, so the served state there may be outdated")
		b.set("host 7", "2")
		b.down.Store(false)
		advanceTime(20 * time.Second)
		a.requireDifferences(t, "")
	})
}

func TestAPartThatOneHostDoesNotKnowIsNoDifference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		b.mu.Lock()
		b.state = nil
		b.edits++
		b.mu.Unlock()
		advanceTime(2 * time.Minute)
		a.requireDifferences(t, "")
		b.requireDifferences(t, "")
	})
}

func TestOtherReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		b.set("version", "1.0")
		advanceTime(20 * time.Second)
		a.requireDifferences(t, "the version on b differs from this host's: 1.0")
	})
}

// With packet loss, a message can arrive after a newer one from the same host.
func TestALateSummaryCausesNoLastingDifference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		late := group.Message[request]{Head: request{From: "b", Summary: new(b.readFacts().summarize())}}
		a.set("host 7", "2")
		b.set("host 7", "2")
		advanceTime(20 * time.Second)
		if _, err := group.SendMessage[response](t.Context(), b, "a", late); err != nil {
			t.Fatal(err)
		}
		advanceTime(20 * time.Second)
		a.requireDifferences(t, "")
		before := b.requestsReceived.Load()
		advanceTime(time.Minute)
		if sent := b.requestsReceived.Load() - before; sent != 0 {
			t.Errorf("a has sent %d requests after the hosts agreed", sent)
		}
	})
}
