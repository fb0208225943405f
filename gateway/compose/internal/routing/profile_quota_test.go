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

	wishes := map[string]map[model.Profile]int{}
	// requestProfiles makes a namespace request count different profiles.
	ask := func(namespace string, first, count uint16) {
		wishes[namespace] = map[model.Profile]int{}
		for n := range count {
			wishes[namespace][model.Profile{BufferSize: first + n}] = 1
		}
	}
	for n := range 200 {
		ask(fmt.Sprint(n), 0, 20)
	}
	if got := profilesBesideServers(wishes, allServers); got < 20 {
		t.Errorf("namespaces with the same 20 profiles get %d", got)
	}
	ask("a", 1000, core.MaxProfiles)
	ask("b", 2000, core.MaxProfiles)
	if got := profilesBesideServers(wishes, someServers); got < 20 || (20+2*got)*(1+someServers) > maxLocations {
		t.Errorf("beside two greedy namespaces, each gets %d", got)
	}
}
