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
	tempFilesEnabled := p.MaxTempFile >= 0 // -1 disables temporary files, and 0 selects the default size limit
	return p.Buffering && tempFilesEnabled
}

// reservesDiskForResponses reports whether some responses reserve disk space before nginx buffers them. The setting
// proxy.bodySpace limits the total. nginx.conf then needs a Lua log phase, which releases the space at the end of the request.
func (c conf) reservesDiskForResponses() bool {
	if c.settings.BodySpaceBytes <= 0 {
		return false
	}
	return c.defaultProfile.buffersOnDisk() || slices.ContainsFunc(c.profiles, profile.buffersOnDisk)
}

// bufferingCall returns the Lua call that reserves disk space for a response, or "" if the profile needs none.
// The call ends with a space, because it is concatenated with other calls.
func (c conf) bufferingCall(p profile) literal {
	if c.settings.BodySpaceBytes > 0 && p.buffersOnDisk() {
		return "headgate.limit_buffering() "
	}
	return ""
}

// writeBufferingPhase writes a header_filter_by_lua_block that reserves the disk space. It is for a location whose routes have no filters.
// A location with filters has such a block anyway, and adds bufferingCall to it.
func (c conf) writeBufferingPhase(w *writer, p profile) {
	if call := c.bufferingCall(p); call != "" {
		c.writeHeaderFilter(w, call)
	}
}
