package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

func (p profile) buffersOnDisk() bool {
	if p.Calls {
		return false
	}
	if p.Protocol == model.ProtocolGRPC || p.Protocol == model.ProtocolGRPCS { // nginx never buffers gRPC
		return false
	}
	tempFilesEnabled := p.MaxTempFile >= 0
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
