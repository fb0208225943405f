package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// outgrows reports whether a chunked body can exceed its disk space, and nginx's 500 for that can be turned into 507. Error pages
// of the route take precedence, and interception would also replace the 500 of a peer.
func (c conf) outgrows(p profile) bool {
	const internalError = 500
	return c.settings.BodySpaceBytes > 0 && p.BodyClass != model.Body1M && !p.Streams() &&
		!p.InterceptErrors && !slices.Contains(p.errorStatuses(), internalError)
}

func (c conf) fullDisk(w *writer, p profile) {
	if !c.outgrows(p) {
		return
	}
	if !p.Steps {
		w.lines(refusedPage) // a level with one error_page inherits none
	}
	w.lines("error_page 500 = @headgate_failed;")
}

func (c conf) fullDiskLocation(w *writer) {
	if !c.outgrows(c.standard) && !slices.ContainsFunc(c.profiles, c.outgrows) {
		return
	}
	w.block(func() {
		w.lines("rewrite_by_lua_block { headgate.failed() }")
		if c.hasFilters() {
			c.responsePhases(w)
		}
	}, "location @headgate_failed")
}
