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
	const someServers, allServers = 32, 128

	requests := map[string]map[model.Profile]int{}
	// requestProfiles makes a namespace request count different profiles.
	requestProfiles := func(namespace string, firstBufferSize, count uint16) {
		requests[namespace] = map[model.Profile]int{}
		for n := range count {
			requests[namespace][model.Profile{BufferSize: firstBufferSize + n}] = 1
		}
	}
	for n := range 200 {
		requestProfiles(fmt.Sprint(n), 0, 20)
	}
	if got := profileQuotaForServers(requests, allServers); got < 20 {
		t.Errorf("namespaces with the same 20 profiles get %d", got)
	}
	requestProfiles("a", 1000, core.MaxProfiles)
	requestProfiles("b", 2000, core.MaxProfiles)
	if got := profileQuotaForServers(requests, someServers); got < 20 || (20+2*got)*(1+someServers) > maxLocations {
		t.Errorf("beside two greedy namespaces, each gets %d", got)
	}
}
