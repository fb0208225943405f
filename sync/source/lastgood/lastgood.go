// Package lastgood saves the last good versions of objects across a restart of the daemon. When an edit makes an object invalid,
// headgate keeps serving the previous version. The reconcile loop passes these versions to a Store, which writes them in the
// background.
//
// The file contains the private keys for TLS to backends, and is protected only by its file mode.
package lastgood

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"headgate/gateway/compose"
	"headgate/internal/statefile"
)

// Store writes the last good versions to a file.
type Store struct {
	path string
	log  *slog.Logger
	// pending holds the next value to write. It has capacity 1, and a newer value replaces a waiting one.
	pending chan compose.Kept
	last    compose.Kept // the value that was loaded or queued last; used only by the goroutine that calls Keep
}

// New returns a Store for a file whose folder must exist. log may be nil.
func New(path string, log *slog.Logger) *Store {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Store{path: path, log: log, pending: make(chan compose.Kept, 1)}
}

// Load reads the saved versions. A damaged file is renamed, logged and treated as empty. That affects only objects that are invalid now.
func (k *Store) Load() compose.Kept {
	kept, err := statefile.Load(k.path, parse)
	if err != nil {
		k.log.Warn("last good versions not read: what is broken now is not served", "err", err, "setAside", statefile.AsidePath(k.path))
	}
	k.last = kept
	return kept
}

// Read is like Load, but never modifies the file. A missing file counts as empty.
func Read(path string) (compose.Kept, error) { return statefile.Read(path, parse) }

// parse decodes the file, and drops null entries, which a damaged file may contain.
func parse(text []byte) (compose.Kept, error) {
	kept, err := statefile.JSON[compose.Kept](text)
	kept.Ingresses = withoutNils(kept.Ingresses)
	kept.HTTPRoutes = withoutNils(kept.HTTPRoutes)
	kept.GRPCRoutes = withoutNils(kept.GRPCRoutes)
	kept.TLSRoutes = withoutNils(kept.TLSRoutes)
	kept.TCPRoutes = withoutNils(kept.TCPRoutes)
	kept.UDPRoutes = withoutNils(kept.UDPRoutes)
	kept.Services = withoutNils(kept.Services)
	kept.PeerSecrets = withoutNils(kept.PeerSecrets)
	kept.Certificates = withoutNils(kept.Certificates)
	return kept, err
}

func withoutNils[T any](list []*T) []*T {
	return slices.DeleteFunc(list, func(v *T) bool { return v == nil })
}

// Keep queues the versions for writing, unless they are unchanged. It never blocks. Only one goroutine may call it.
func (k *Store) Keep(kept compose.Kept) {
	if k.last.Equal(kept) {
		return
	}
	k.last = kept
	select {
	case <-k.pending: // Discard an outdated value that has not been written yet.
	default:
	}
	k.pending <- kept
}

// Run writes queued values until ctx ends, and then flushes any pending value. A failed write is logged and not retried.
func (k *Store) Run(ctx context.Context) error {
	for {
		select {
		case kept := <-k.pending:
			k.write(kept)
		case <-ctx.Done():
			select {
			case kept := <-k.pending:
				k.write(kept)
			default:
			}
			return nil
		}
	}
}

func (k *Store) write(kept compose.Kept) {
	if err := statefile.Save(k.path, kept, 0o640); err != nil {
		k.log.Warn("last good versions not kept", "err", fmt.Errorf("write %s: %w", k.path, err))
	}
}
