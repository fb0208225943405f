package nginxconf

import (
	"path/filepath"
	"slices"

	"headgate/gateway/model"
)

// usesPassthrough reports whether any hostname uses TLS passthrough, so that nginx must inspect the SNI of each handshake.
// The hostnames themselves are sent to Lua at run time.
func usesPassthrough(m *model.Model) bool {
	return slices.ContainsFunc(m.Streams, func(s *model.Stream) bool { return s.ServerName != "" })
}

// passthroughSocket is the socket through which nginx hands such connections to the headgate-stream process.
func (c conf) passthroughSocket() path {
	return path{filepath.Join(filepath.Dir(c.controlSocket.text), "passthrough.sock")}
}

// writeClientHelloPhase writes the phase that handles passthrough and shared session ticket keys. Every HTTPS server needs it,
// because newer nginx versions select the server before they run the phase.
func (c conf) writeClientHelloPhase(w *writer) {
	if c.passthrough || c.sharesTickets() {
		w.lines(`ssl_client_hello_by_lua_block { headgate.pass_through() }`)
	}
}
