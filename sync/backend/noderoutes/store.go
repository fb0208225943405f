package noderoutes

import (
	"bytes"
	"context"
	"slices"
	"time"

	"headgate/gateway/reach"
	"headgate/internal/statefile"
)

// loadRoutes returns the routes to pods that were saved before the last restart or reboot. A damaged file is logged and moved aside.
func (k *Reconciler) loadRoutes() []reach.Route {
	d, err := statefile.Load(k.config.File, func(text []byte) (reach.Desired, error) {
		return readDesired(bytes.NewReader(text), k.config.Yield)
	})
	if err != nil {
		k.config.Log.Warn("cannot read the stored routes; the daemon will send them again", "file", k.config.File, "err", err)
	}
	return d.Routes
}

// saveLoop saves the desired routes whenever they change, and once more on shutdown. It runs in its own goroutine, so that a slow disk
// does not delay route changes. saved is the file's initial content.
func (k *Reconciler) saveLoop(ctx context.Context, saved []reach.Route) {
	var retry <-chan time.Time
	for stopping := false; !stopping; {
		select {
		case <-ctx.Done():
			stopping = true
		case <-k.unsaved: // the daemon has sent a new desired state
		case <-retry:
		}
		k.mu.Lock()
		routes := k.desired.Routes
		generation := k.generation
		k.mu.Unlock()
		if generation == 0 || slices.Equal(routes, saved) { // generation 0 means that the daemon has sent no routes yet
			continue
		}
		err := k.save(routes)
		if err == nil {
			saved = routes
			retry = nil
			continue
		}
		if retry == nil { // log only the first of several failures
			k.config.Log.Error("cannot store the routes; after a reboot they will be outdated until the daemon runs", "err", err)
		}
		retry = time.After(10 * time.Second)
	}
}

func (k *Reconciler) save(routes []reach.Route) error {
	var text bytes.Buffer
	if err := writeDesired(&text, reach.Desired{Routes: routes}, k.config.Yield); err != nil {
		return err
	}
	return statefile.Write(k.config.File, text.Bytes(), 0o600)
}
