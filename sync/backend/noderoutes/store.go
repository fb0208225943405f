package noderoutes

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/renameio/v2"

	"headgate/gateway/reach"
)

// load returns the stored routes. A damaged file is reported and moved aside.
func (k *Keeper) load() []reach.Route {
	text, err := os.ReadFile(k.config.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var d reach.Desired
	if err == nil {
		d, err = readDesired(bytes.NewReader(text), k.config.Rest)
	}
	if err != nil {
		err = errors.Join(err, os.Rename(k.config.File, k.config.File+".refused"))
		k.config.Log.Warn("cannot read the stored routes; the daemon will send them again", "file", k.config.File, "err", err)
		return nil
	}
	return d.Routes
}

// keepSaved keeps the file equal to the desired routes. It has its own goroutine, so a slow disk delays no route.
func (k *Keeper) keepSaved(ctx context.Context, saved []reach.Route) {
	var retry <-chan time.Time
	for last := false; !last; {
		select {
		case <-ctx.Done():
			last = true
		case <-k.unsaved:
		case <-retry:
		}
		k.mu.Lock()
		routes, received := k.desired.Routes, k.received
		k.mu.Unlock()
		if received == 0 || slices.Equal(routes, saved) {
			continue
		}
		err := k.save(routes)
		if err == nil {
			saved, retry = routes, nil
			continue
		}
		if retry == nil {
			k.config.Log.Error("cannot store the routes; after a reboot they will be outdated until the daemon runs", "err", err)
		}
		retry = time.After(10 * time.Second)
	}
}

func (k *Keeper) save(routes []reach.Route) error {
	var text bytes.Buffer
	if err := writeDesired(&text, reach.Desired{Routes: routes}, k.config.Rest); err != nil {
		return err
	}
	return renameio.WriteFile(k.config.File, text.Bytes(), 0o600, renameio.WithTempDir(filepath.Dir(k.config.File)))
}
