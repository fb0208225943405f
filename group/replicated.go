package group

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Replicated is this host's copy of a value that every host of the group stores, such as the traffic shares of the clusters. There is
// no leader. Any host may write a new version, which it numbers with NextVersion, and the last writer wins. A host that was down or cut
// off catches up at its next Sync.
//
// A change takes effect even if it cannot be saved, so that a host with a full disk still follows its group. SaveError reports that
// state, and Flush tries again.
//
// A Replicated is safe for concurrent use. Readers take no lock, so a *T must not be modified once the Replicated has it.
type Replicated[T any] struct {
	config ReplicatedConfig[T]

	writeMu   sync.Mutex // serializes changes of the value and writes of its file
	value     atomic.Pointer[T]
	saveError atomic.Pointer[error]
	synced    atomic.Bool
}

// ReplicatedConfig has the functions that depend on the type of the value. All are required. They run under the Replicated's write lock,
// so they must not change the Replicated.
type ReplicatedConfig[T any] struct {
	// Merge returns the value to keep after a copy has arrived from another host. It returns own if the received copy is not newer.
	Merge func(own, received *T) *T
	Save  func(*T) error
	// OnChange is called after each change, when Load already returns the new value. It must not block.
	OnChange func()
}

// NewReplicated returns a Replicated that holds the zero value of T.
func NewReplicated[T any](config ReplicatedConfig[T]) *Replicated[T] {
	r := &Replicated[T]{config: config}
	r.value.Store(new(T))
	return r
}

// NextVersion returns the version number for a change. The number is normally the time in milliseconds, so that the later change wins
// even if its host has missed earlier ones. It is always higher than previous, even if the clock was set back.
func NextVersion(previous uint64, now time.Time) uint64 {
	return max(previous+1, uint64(max(0, now.UnixMilli())))
}

// Load returns the current value, which is never nil.
func (r *Replicated[T]) Load() *T { return r.value.Load() }

// Restore sets the value that the caller has read from disk at startup. It calls neither Save nor OnChange.
func (r *Replicated[T]) Restore(stored *T) {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	r.value.Store(stored)
}

// Update replaces the value with the result of change, and saves it. To leave the value as it is, change returns its argument.
func (r *Replicated[T]) Update(change func(current *T) *T) {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	current := r.Load()
	next := change(current)
	if next == current {
		return
	}
	r.save(next)
	r.value.Store(next)
	r.config.OnChange()
}

func (r *Replicated[T]) Adopt(received *T) {
	r.Update(func(own *T) *T { return r.config.Merge(own, received) })
}

func (r *Replicated[T]) Flush() error {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	if r.SaveError() != nil {
		r.save(r.Load())
	}
	return r.SaveError()
}

func (r *Replicated[T]) SaveError() error {
	if err := r.saveError.Load(); err != nil {
		return *err
	}
	return nil
}

func (r *Replicated[T]) save(value *T) {
	err := r.config.Save(value)
	r.saveError.Store(&err)
}

func (r *Replicated[T]) HasSynced() bool { return r.synced.Load() }

// SyncProtocol describes the messages with which hosts compare a replicated value. Each value has its own messages, which must stay
// compatible with the previous release.
type SyncProtocol[T, Response any] struct {
	Channel  Channel
	Announce Call[Response]
	// AnnounceTimeout limits the time for listing the hosts and for Announce. It does not apply to Fetch.
	AnnounceTimeout time.Duration
	// Fetch gets a host's response to Announce, and returns that host's copy, or nil if the copy is not newer. A small value can be part of
	// the response. For a large value, Fetch sends further requests, and must set their timeouts.
	Fetch func(ctx context.Context, host string, response Response) (*T, error)
}

// Sync compares a replicated value with all other live hosts, and adopts the newest copy. It adopts each copy on arrival, without waiting
// for hosts that do not respond. It calls the hosts in parallel, and returns one Result with the response or error of each.
// Sync itself only fails if the hosts cannot be listed.
func Sync[T, Response any](ctx context.Context, value *Replicated[T], protocol SyncProtocol[T, Response]) ([]Result[Response], error) {
	announceCtx, cancel := context.WithTimeout(ctx, protocol.AnnounceTimeout)
	defer cancel()
	// Fetch from one host at a time. Otherwise a host that was down would download the same version from all the others.
	var fetchMu sync.Mutex
	return CallAll(announceCtx, protocol.Channel, func(announceCtx context.Context, host string) (Response, error) {
		response, err := protocol.Announce(announceCtx, host)
		if err != nil {
			return response, err
		}
		fetchMu.Lock()
		defer fetchMu.Unlock()
		received, err := protocol.Fetch(ctx, host, response) // ctx, because AnnounceTimeout does not apply to the download
		if err != nil {
			return response, err
		}
		if received != nil {
			value.Adopt(received)
		}
		value.synced.Store(true)
		return response, nil
	})
}
