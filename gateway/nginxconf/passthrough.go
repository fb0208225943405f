package nginxconf

import (
	"path/filepath"
	"slices"

	"headgate/gateway/model"
)

// passesThrough reports whether nginx must look at the server name of each handshake. Which names it hands over is pushed.
func passesThrough(m *model.Model) bool {
	return slices.ContainsFunc(m.Streams, func(s *model.Stream) bool { return s.ServerName != "" })
}

// passthroughSocket belongs to the stream process (sync/stream/relay).
func (c conf) passthroughSocket() path {
	return path{filepath.Join(filepath.Dir(c.control.text), "passthrough.sock")}
}

// passthroughPhase is written in each https server, because newer releases of nginx select the server before they run it.
func (c conf) passthroughPhase(w *writer) {
	if c.passthrough || c.sharesTickets() {
		w.lines(`ssl_client_hello_by_lua_block { headgate.pass_through() }`)
	}
}
