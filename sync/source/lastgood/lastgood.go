// Package lastgood stores the last good versions of objects across a restart of the daemon; gateway/compose holds them while it runs. The loop
// hands them over after a pass, and a goroutine of daemon writes the file. It has the private keys for TLS to backends, and only its
// mode protects it.
package lastgood

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"headgate/gateway/compose"
	"headgate/internal/statefile"
)

// Keeper writes the newest versions that it was given.
type Keeper struct {
	path string
	log  *slog.Logger
	// newest has capacity 1. A newer value replaces a waiting one.
	newest chan compose.Kept
	last   compose.Kept // belongs to the goroutine that calls Keep
}

// New makes a Keeper of the file; its folder exists. A nil log discards.
func New(path string, log *slog.Logger) *Keeper {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Keeper{path: path, log: log, newest: make(chan compose.Kept, 1)}
}

// Load reads what was kept. A file that cannot be read is set aside, reported, and counts as none: it only matters for
// objects that are broken.
func (k *Keeper) Load() compose.Kept {
	kept, err := statefile.Load(k.path, parse)
	if err != nil {
		k.log.Warn("last good versions not read: what is broken now is not served", "err", err, "setAside", statefile.Aside(k.path))
	}
	k.last = kept
	return kept
}

// Read gives what a Keeper wrote to the file, and changes nothing. No file means none.
func Read(path string) (compose.Kept, error) { return statefile.Read(path, parse) }

func parse(text []byte) (compose.Kept, error) {
	kept, err := statefile.JSON[compose.Kept](text)
	kept.Ingresses = without(kept.Ingresses)
	kept.HTTPRoutes = without(kept.HTTPRoutes)
	kept.GRPCRoutes = without(kept.GRPCRoutes)
	kept.TLSRoutes = without(kept.TLSRoutes)
	kept.TCPRoutes = without(kept.TCPRoutes)
	kept.UDPRoutes = without(kept.UDPRoutes)
	kept.Services = without(kept.Services)
	kept.PeerSecrets = without(kept.PeerSecrets)
	kept.Certificates = without(kept.Certificates)
	return kept, err
}

// without leaves nulls out.
func without[T any](list []*T) []*T {
	return slices.DeleteFunc(list, func(v *T) bool { return v == nil })
}

// Keep hands over what is to be kept. It never blocks and does nothing when that is the same as last time. Only one goroutine
// may call it.
func (k *Keeper) Keep(kept compose.Kept) {
	if k.last.Equal(kept) {
		return
	}
	k.last = kept
	select {
	case <-k.newest: // nobody needs that one any more
	default:
	}
	k.newest <- kept
}

// Run writes until ctx ends, and what waits then. A file that cannot be written is reported once for each change.
func (k *Keeper) Run(ctx context.Context) error {
	for {
		select {
		case kept := <-k.newest:
			k.write(kept)
		case <-ctx.Done():
			select {
			case kept := <-k.newest:
				k.write(kept)
			default:
			}
			return nil
		}
	}
}

func (k *Keeper) write(kept compose.Kept) {
	if err := statefile.Save(k.path, kept, 0o640); err != nil {
		k.log.Warn("last good versions not kept", "err", fmt.Errorf("write %s: %w", k.path, err))
	}
}
