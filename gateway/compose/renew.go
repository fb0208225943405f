package compose

import (
	"maps"
	"slices"
)

// Renew makes a Builder with other options that remembers what b remembers: last good versions, the proxy's verdicts,
// rejected profiles, whose objects were ours. Its first Build computes everything anew. b stays as it is, so that one can go back to it.
//
// The last good versions are read again, because the options say how; one that cannot be read any more is forgotten.
// OwnAddresses, APIServers and EdgeAddresses of o are not used: what b was told of them holds.
func (b *Builder) Renew(o Options) *Builder {
	o.OwnAddresses, o.APIServers, o.EdgeAddresses = b.options.OwnAddresses, b.options.APIServers, b.options.EdgeAddresses
	next := New(o)
	next.memory = memory{
		lastGood:     map[objectID]*version{},
		certificates: maps.Clone(b.memory.certificates),
		verdicts:     maps.Clone(b.memory.verdicts),
		rejected:     maps.Clone(b.memory.rejected),
		peers:        maps.Clone(b.memory.peers),
		services:     maps.Clone(b.memory.services),
	}
	next.Remember(Kept{Kept: b.keepVersions(slices.Collect(maps.Values(b.memory.lastGood)))})
	return next
}
