package conntracksync

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/wakeup"
	"headgate/vip/conntrack"
)

// The remaining TCP states of the kernel that the model needs.
const finWait, closeWait = 4, 5

// modelTable is a model of one kernel's conntrack table. As in the kernel, an entry occupies a tuple on the client's side and one on the
// pod's side, and is found by either.
type modelTable struct {
	mu      sync.Mutex
	entries map[conntrack.Key]*modelEntry // by both tuples
	isSlow  bool                          // listings and received records take as long as on a busy host
}

type modelEntry struct {
	conntrack.Flow
	expires  time.Time
	isActive bool
}

func podSideOf(f conntrack.Flow) conntrack.Key {
	return conntrack.Key{Protocol: f.Protocol, Client: f.Backend, Service: f.Source}
}

func (m *modelTable) withEntry(k conntrack.Key, do func(*modelEntry)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	e := m.entries[k]
	if e != nil && time.Now().After(e.expires) {
		m.remove(e)
		e = nil
	}
	if e == nil {
		return unix.ENOENT
	}
	e.TimeoutSeconds = uint32(time.Until(e.expires) / time.Second)
	do(e)
	return nil
}

func (m *modelTable) remove(e *modelEntry) {
	delete(m.entries, e.Key)
	delete(m.entries, podSideOf(e.Flow))
}

func (m *modelTable) Find(k conntrack.Key) (f conntrack.Flow, found bool) {
	err := m.withEntry(k, func(e *modelEntry) { f = e.Flow })
	return f, err == nil
}

// modelHandle is one goroutine's handle on a modelTable.
type modelHandle struct {
	*modelTable
	onProgress func()
}

func (m *modelTable) open() *modelHandle { return &modelHandle{modelTable: m} }

func (m *modelHandle) OnProgress(f func()) { m.onProgress = f }

func (m *modelHandle) List(mark uint32, visit func(conntrack.Flow)) error {
	m.mu.Lock()
	keys := slices.Collect(maps.Keys(m.entries))
	m.mu.Unlock()
	for i, k := range keys {
		if m.isSlow && i%100 == 0 {
			time.Sleep(time.Millisecond) // 20 µs for each entry, which has two keys
		}
		if m.onProgress != nil && i%32 == 0 {
			m.onProgress()
		}
		var listed modelEntry
		if m.withEntry(k, func(e *modelEntry) { listed = *e }) == nil && listed.Key == k && (listed.isActive || mark&conntrack.Active == 0) {
			visit(listed.Flow)
		}
	}
	return nil
}

func (m *modelHandle) UpdateFunc(mark uint32, matches func(conntrack.Flow) bool, update func(conntrack.Flow) error) error {
	return m.List(mark, func(f conntrack.Flow) {
		if matches(f) {
			_ = update(f) // the model fails only for a missing entry
		}
	})
}

func (m *modelTable) Add(f conntrack.Flow) error {
	for _, k := range []conntrack.Key{f.Key, podSideOf(f)} {
		if _, isTaken := m.Find(k); isTaken {
			return unix.EEXIST
		}
	}
	f.State, f.HasHeadgateMark, f.Assured, f.IsRetired = conntrack.Established, true, true, false
	e := &modelEntry{Flow: f, expires: time.Now().Add(timeoutOf(f)), isActive: true}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.entries[f.Key], m.entries[podSideOf(f)] = e, e
	return nil
}

func (m *modelTable) Renew(f conntrack.Flow) error {
	return m.withEntry(f.Key, func(e *modelEntry) { e.expires = time.Now().Add(timeoutOf(f)) })
}

func (m *modelTable) setClosingState(k conntrack.Key, state uint8) error {
	timeout := 2 * time.Minute
	if state == conntrack.Reset {
		timeout = 10 * time.Second
	}
	return m.withEntry(k, func(e *modelEntry) {
		e.State, e.expires = state, time.Now().Add(timeout)
		e.isActive = e.isActive && state == conntrack.Reset // The rules clear the bit at a FIN only.
	})
}

func (m *modelTable) RecordFIN(f conntrack.Flow) error {
	if f.State == conntrack.Established {
		return m.setClosingState(f.Key, closeWait)
	}
	return m.RecordClose(f)
}

func (m *modelTable) RecordClose(f conntrack.Flow) error {
	return m.setClosingState(f.Key, conntrack.TimeWait)
}

func (m *modelTable) Retire(k conntrack.Key) error {
	return m.withEntry(k, func(e *modelEntry) { e.IsRetired = true })
}

func (m *modelTable) Delete(k conntrack.Key) error {
	_ = m.withEntry(k, m.remove) // a missing entry is no error
	return nil
}

func (*modelTable) AssureCopy(conntrack.Key) error { return nil }
func (*modelTable) Close()                         {}

// translate creates the entry for a first packet. As the kernel does, it takes the first source port that no entry occupies, open or not.
func (m *modelTable) translate(k conntrack.Key, pod netip.AddrPort, nextPort func() uint16) conntrack.Flow {
	for {
		f := conntrack.Flow{Key: k, Backend: pod, Source: netip.AddrPortFrom(k.Service.Addr(), nextPort())}
		if m.Add(withTimeout(f, unacknowledgedTimeout)) == nil {
			f, _ = m.Find(k)
			return f
		}
	}
}

// modelEvents is the event socket of one process. It fills while the process is paused.
type modelEvents struct {
	process *simulatedProcess
	ready   chan struct{}
	mu      sync.Mutex
	queue   []modelEvent
}

type modelEvent struct {
	change conntrack.Change
	flow   conntrack.Flow
}

func (m *modelEvents) emit(change conntrack.Change, f conntrack.Flow) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.queue = append(m.queue, modelEvent{change, f})
	wakeup.Send(m.ready)
}

func (m *modelEvents) Wait(ctx context.Context) error {
	select {
	case <-m.ready:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (m *modelEvents) Drain(limit int, handle func(conntrack.Change, conntrack.Flow)) error {
	m.process.awaitThaw()
	m.mu.Lock()
	batch := m.queue[:min(limit, len(m.queue))]
	m.queue = m.queue[len(batch):]
	m.mu.Unlock()
	for _, e := range batch {
		handle(e.change, e.flow)
	}
	return nil
}

func (*modelEvents) Close() {}
