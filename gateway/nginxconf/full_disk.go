package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// needsFullDiskPage reports whether a profile's location must turn nginx's 500 into 507 when a chunked request body runs out of disk
// space.
// Small or streamed bodies cannot run out. A route's own error page for 500 takes precedence, and with InterceptErrors
// the handler would also catch a backend's 500.
func (c conf) needsFullDiskPage(p profile) bool {
	const internalError = 500
	return c.settings.BodySpaceBytes > 0 && p.BodyClass != model.Body1M && !p.Streams() &&
		!p.InterceptErrors && !slices.Contains(p.errorStatuses(), internalError)
}

func (c conf) writeFullDiskPage(w *writer, p profile) {
	if !c.needsFullDiskPage(p) {
		return
	}
	if !p.Steps {
		w.lines(refusedPage) // repeat the server's error_page, which a location with its own does not inherit
	}
	w.lines("error_page 500 = @headgate_failed;")
}

// writeFullDiskLocation writes the location in which Lua finds out whether a 500 was caused by a lack of disk space.
func (c conf) writeFullDiskLocation(w *writer) {
	if !c.needsFullDiskPage(c.defaultProfile) && !slices.ContainsFunc(c.profiles, c.needsFullDiskPage) {
		return
	}
	w.block(func() {
		w.lines("rewrite_by_lua_block { headgate.failed() }")
		if c.hasFilters() {
			c.writeResponsePhases(w)
		}
	}, "location @headgate_failed")
}
