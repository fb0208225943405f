package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// buffersOnDisk reports whether nginx may write the responses of this profile to temporary files. It never buffers gRPC.
func (p profile) buffersOnDisk() bool {
	return p.Buffering && p.MaxTempFile >= 0 && !p.Calls && p.Protocol != model.ProtocolGRPC && p.Protocol != model.ProtocolGRPCS
}

// countsResponses reports whether some responses reserve a part of proxy.bodySpace. The log phase releases it.
func (c conf) countsResponses() bool {
	return c.settings.BodySpaceBytes > 0 && (c.standard.buffersOnDisk() || slices.ContainsFunc(c.profiles, profile.buffersOnDisk))
}

// bufferingCall returns the Lua call that reserves disk space for a response, or "" if the profile needs none.
func (c conf) bufferingCall(p profile) literal {
	if c.settings.BodySpaceBytes > 0 && p.buffersOnDisk() {
		return "headgate.limit_buffering() "
	}
	return ""
}

// bufferingPhase writes that call for a location without filters.
func (c conf) bufferingPhase(w *writer, p profile) {
	if call := c.bufferingCall(p); call != "" {
		c.headerFilter(w, call)
	}
}
