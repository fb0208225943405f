package reconcile

import (
	"cmp"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/sync/nginx/luapush"
)

// oldWorkerMargin is added to the timeout for request headers. The sum is how long old nginx workers may still route a request after an
// upgrade. The margin covers the reload itself. It also covers a request that runs into the default read timeout, and is then routed once
// more, to an error page.
const oldWorkerMargin = 2 * time.Minute

// adaptToOldWorkers keeps the routes readable for nginx workers of release 0.3 during an upgrade.
//
// Large access checks, such as long IP allow-lists, are normally stored once and referenced by the routes. Release 0.3 cannot resolve
// these references, so the encoder copies the checks into the routes while such workers may exist.
//
// An old worker that is shutting down still routes requests on connections that it has already accepted, such as a browser's preconnect.
// But proxyState does not show such a worker, because only the new workers respond to the daemon. So the copying continues until
// l.copyChecksUntil, when no such request can arrive any more.
func (l *Loop) adaptToOldWorkers(proxyState luapush.State, now time.Time) {
	copying := !l.copyChecksUntil.IsZero()
	supportsReferences := proxyState.StoredChecks
	runsOtherRelease := proxyState.LuaBuild != l.cfg.Layout.LuaBuild
	switch {
	case !supportsReferences && runsOtherRelease: // nginx still runs release 0.3
		if !copying {
			l.encoder = luastate.NewEncoder()
			// Limit the copies to the size of the shared memory. That suffices, because the old release fit all its copies into it.
			l.encoder.CopyChecks(proxyState.Dict.Capacity)
		}
		settings := cmp.Or(l.cfg.Settings.HTTP, model.DefaultHTTP())
		l.copyChecksUntil = now.Add(settings.HeaderTimeout + oldWorkerMargin)
	case copying && now.After(l.copyChecksUntil):
		if l.encoder.HasCopiedChecks() {
			l.debounce.requestPass(now) // schedule a pass that replaces the copies with references
		}
		l.encoder = luastate.NewEncoder() // A new encoder writes references again.
		l.copyChecksUntil = time.Time{}
	}
}
