package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// buffersOnDisk reports whether the nginx location of a profile (a set of proxy settings) may write responses to temporary files.
func (p profile) buffersOnDisk() bool {
	if p.Calls { // the location serves the requests that Lua filters send themselves
		return false
	}
	if p.Protocol == model.ProtocolGRPC || p.Protocol == model.ProtocolGRPCS { // nginx never buffers gRPC
		return false
	}
	tempFilesEnabled := p.MaxTempFile >= 0
	return p.Buffering && tempFilesEnabled
}

// reservesDiskForResponses reports whether some responses reserve disk space from the budget proxy.bodySpace.
// The log phase is then needed to release that space.
func (c conf) reservesDiskForResponses() bool {
	if c.settings.BodySpaceBytes <= 0 {
		return false
	}
	return c.defaultProfile.buffersOnDisk() || slices.ContainsFunc(c.profiles, profile.buffersOnDisk)
}

// bufferingCall returns the Lua call that reserves disk space for a response, or "" if the profile needs none.
func (c conf) bufferingCall(p profile) literal {
	if c.settings.BodySpaceBytes > 0 && p.buffersOnDisk() {
		return "headgate.limit_buffering() "
	}
	return ""
}

// writeBufferingPhase writes a header filter with the bufferingCall, for a location that has no Lua filters.
func (c conf) writeBufferingPhase(w *writer, p profile) {
	if call := c.bufferingCall(p); call != "" {
		c.writeHeaderFilter(w, call)
	}
}
