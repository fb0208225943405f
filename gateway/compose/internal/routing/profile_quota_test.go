package routing

import (
	"fmt"
	"testing"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
)

// Every nginx server block repeats every profile (set of proxy settings), so more server blocks lower the profile quota of a
// namespace. A profile that many namespaces share must count only once.
func TestServersBoundProfiles(t *testing.T) {
	const someServers, allServers = 32, 128 // numbers of server blocks, in addition to the default server
	const sharedProfiles = 20

	requests := map[string]map[model.Profile]int{} // the requested profiles, by namespace
	// requestProfiles makes a namespace request a number of profiles, which differ in their consecutive buffer sizes.
	requestProfiles := func(namespace string, firstBufferSize, count uint16) {
		requests[namespace] = map[model.Profile]int{}
		for n := range count {
			requests[namespace][model.Profile{BufferSize: firstBufferSize + n}] = 1
		}
	}
	// 200 namespaces request the same profiles.
	for n := range 200 {
		requestProfiles(fmt.Sprint(n), 0, sharedProfiles)
	}
	if got := profileQuotaForServers(requests, allServers); got < sharedProfiles {
		t.Errorf("namespaces with the same 20 profiles get %d", got)
	}
	// Two more namespaces each request the maximum number of profiles, which no other namespace shares.
	requestProfiles("a", 1000, core.MaxProfiles)
	requestProfiles("b", 2000, core.MaxProfiles)
	quota := profileQuotaForServers(requests, someServers)
	totalProfiles := sharedProfiles + 2*quota
	locations := totalProfiles * (1 + someServers) // nginx.conf has a location for each profile in each server block
	if quota < sharedProfiles || locations > maxLocations {
		t.Errorf("beside two greedy namespaces, each gets %d", quota)
	}
}
