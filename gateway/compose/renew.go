package compose

import (
	"maps"
	"slices"

	"headgate/gateway/claim"
)

// Renew makes a Builder with other options that remembers what b remembers: last good versions, the proxy's verdicts,
// rejected profiles, whose objects were ours. Its first Build computes everything again. b stays as it is, so that one can go back to it.
//
// The last good versions are read again, because the options say how; one that cannot be read any more is forgotten.
// OwnAddresses, APIServers and EdgeAddresses of o are not used: what b knows about them holds.
func (b *Builder) Renew(o Options) *Builder {
	o.OwnAddresses, o.APIServers, o.EdgeAddresses = b.options.OwnAddresses, b.options.APIServers, b.options.EdgeAddresses
	next := New(o)
	next.memory = b.memory.clone()
	for _, versions := range []map[objectID]*version{next.memory.lastGood, next.memory.regexes} {
		kept := b.keepVersions(slices.Collect(maps.Values(versions)))
		clear(versions)
		for _, v := range next.restoreVersions(kept) {
			versions[v.id()] = v
		}
	}
	maps.DeleteFunc(next.memory.lastGood, func(_ objectID, v *version) bool { return v.Withheld != "" })
	for kind, reader := range next.readers {
		if reporter, ok := reader.(claim.Reporter); ok {
			reporter.Inherit(b.readers[kind])
		}
	}
	return next
}
