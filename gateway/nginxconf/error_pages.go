package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

const badGateway, gatewayTimeout = 502, 504

// errorStatuses returns the statuses that need an error_page directive in the nginx location of a profile (a set of proxy settings). A
// page for 504 also needs 502, because nginx reports a timeout as 502 when the Lua balancer declines to retry.
func (p profile) errorStatuses() []int {
	statuses := p.ErrorPages.List()
	// In a supervised profile, Lua controls the retries. There 502 and 504 trigger a retry, and Lua sends the error page after the last try.
	if p.Supervised {
		return slices.DeleteFunc(statuses, func(s int) bool { return s == badGateway || s == gatewayTimeout })
	}
	if slices.Contains(statuses, gatewayTimeout) && !slices.Contains(statuses, badGateway) {
		statuses = append(statuses, badGateway)
	}
	return statuses
}

func errorLocation(status int) value { return join{literal("@headgate_error_"), number(status)} }

// writeErrorPages writes the error_page directives of a location that runs filters.
func writeErrorPages(w *writer, p profile) {
	statuses := p.errorStatuses()
	for _, status := range statuses {
		writeErrorPage(w, status)
	}
	// If 502 has no custom page, send it to a handler that restores the real status after a declined retry. Skip that if backend errors
	// are intercepted, because the handler would then also replace a backend's own 502.
	if !p.InterceptErrors && !slices.Contains(statuses, badGateway) {
		w.lines("error_page 502 = @headgate_refused_steps;")
	}
	writeInterceptErrors(w, p)
}

func writeErrorPage(w *writer, status int) {
	w.directive("error_page", number(status), literal("="), errorLocation(status))
}

// writeInterceptErrors makes the custom pages replace the backend's error responses too. gRPC responses are never replaced.
func writeInterceptErrors(w *writer, p profile) {
	switch {
	case !p.InterceptErrors:
	case p.Protocol == model.ProtocolFastCGI:
		w.lines("fastcgi_intercept_errors on;")
	case p.Protocol != model.ProtocolGRPC && p.Protocol != model.ProtocolGRPCS:
		w.lines("proxy_intercept_errors on;")
	}
}

// writeErrorLocations writes the locations that fetch custom error pages. Each status needs its own location,
// because nginx loses the status in the internal redirect.
func (c conf) writeErrorLocations(w *writer) {
	var statuses []int
	for _, p := range c.profiles {
		statuses = append(statuses, p.errorStatuses()...)
	}
	slices.Sort(statuses)
	const none = literal(`""`)
	for _, status := range slices.Compact(statuses) {
		w.block(func() {
			// Lua prepares the request for the page, and nginx proxies it.
			w.block(func() { w.directive("headgate.error_page(", number(status), literal(")")) }, "rewrite_by_lua_block")
			c.writeResponsePhases(w)
			// Send the usual backend headers. An empty value removes a header, which is needed because the request body is not forwarded.
			for _, h := range append(c.peerHeaders(), header{"Connection", none}, header{"Content-Length", none},
				header{"Transfer-Encoding", none}) {
				w.directive("proxy_set_header", h.name, h.value)
			}
			w.lines("proxy_pass_request_body off;", "proxy_buffering off;", "proxy_pass http://$hg_pool;")
		}, "location", errorLocation(status))
	}
}
