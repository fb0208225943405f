package core

import "headgate/gateway/luastate"

// Capacity is how much there is of each resource that namespaces share. Tests lower the values.
type Capacity struct {
	HostBytes         int64 // bytes of the routes of one host
	StateBytes        int64 // bytes of all that objects ask for
	TotalPeers        int64 // peers of all upstreams
	SlowRegexes       int64 // regular expressions of one host that are run one by one
	TotalProfiles     int64 // profiles in nginx.conf
	NamespaceProfiles int   // profiles of one namespace
	PolicyBytes       int64 // bytes of the values of the policies of one namespace
}

const (
	// leastStateRoom is fifteen times what 10,000 hosts with 50,000 routes are counted as.
	leastStateRoom = 512 << 20
	// stateGrowth is how many times the configured memory the state may take, where that is more.
	stateGrowth = 16
)

func capacityFor(stateMemory int64) Capacity {
	return Capacity{
		HostBytes:         luastate.HostRoom,
		StateBytes:        max(leastStateRoom, stateGrowth*stateMemory),
		TotalPeers:        maxPeers,
		SlowRegexes:       MaxSlowRegexes,
		TotalProfiles:     maxProfilesOfAll,
		NamespaceProfiles: MaxProfiles,
		PolicyBytes:       maxPolicyBytes,
	}
}

// maxPeers bounds the peers of all upstreams. An object with a balancing of its own makes an upstream more of the same endpoints: a
// thousand of them would else make millions out of a few thousand.
const maxPeers = 1_000_000

// MaxSlowRegexes is how many regular expressions of a host the proxy may have to run one by one for a request: those that it cannot
// join with others (model.Joins). Each takes some microseconds, in which a worker serves nobody.
const MaxSlowRegexes = 256

// MaxProfiles is how many profiles the objects of one namespace may ask for. Each costs every reload about 2 ms and 100 KiB:
// without a limit, one namespace of a thousand values that are all valid would let no reload of anybody's come to an end.
const MaxProfiles = 500

// maxProfilesOfAll is how many all namespaces may ask for together.
const maxProfilesOfAll = 4000

// maxPolicyBytes bounds the keys, pages and lists of all policies of a namespace. They are pushed once for all routes, so no route is
// charged for them.
const maxPolicyBytes = 64 << 20
