package reconcile

import (
	"cmp"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/sync/nginx/luapush"
)

// oldWorkerMargin is added to the time that a client has for its request headers. It covers the reload itself, and a request that an
// error page routes again after the default read timeout.
const oldWorkerMargin = 2 * time.Minute

// adaptToOldWorkers keeps the pushed routes readable for workers of release 0.3. After an upgrade, they still route the requests on
// connections that they have accepted, such as one that a browser has opened in advance. They stop reporting when they begin to shut
// down, so the loop waits until no such request can arrive any more.
func (l *Loop) adaptToOldWorkers(s luapush.State, now time.Time) {
	copying := !l.copyChecksUntil.IsZero()
	switch {
	case !s.StoredChecks && s.LuaBuild != l.cfg.Layout.LuaBuild:
		if !copying {
			l.encoder = luastate.NewEncoder()
			l.encoder.CopyChecks(s.Dict.Capacity) // all that the old release served has fit into its dict
		}
		settings := cmp.Or(l.cfg.Settings.HTTP, model.DefaultHTTP())
		l.copyChecksUntil = now.Add(settings.HeaderTimeout + oldWorkerMargin)
	case copying && now.After(l.copyChecksUntil):
		if l.encoder.HasCopiedChecks() {
			l.debounce.change(now)
		}
		l.encoder = luastate.NewEncoder()
		l.copyChecksUntil = time.Time{}
	}
}
