package diff

import (
	"fmt"
	"maps"
	"slices"

	"headgate/api/diffreport"
	"headgate/gateway/model"
	"headgate/ops/services"
)

const portKind = "port"

// PortChanges lists the TCP and UDP ports that differ. Their peers are those of upstreams, which are compared by themselves.
func PortChanges(before, after []*model.Stream) []diffreport.Change {
	old := describePorts(before)
	next := describePorts(after)
	all := maps.Clone(old)
	maps.Copy(all, next)
	var list []diffreport.Change
	for _, name := range slices.Sorted(maps.Keys(all)) {
		change := diffreport.Change{Action: diffreport.Edit, Kind: portKind, Name: name, Details: changes(old[name], next[name])}
		switch {
		case len(change.Details) == 0:
			continue
		case old[name] == nil:
			change.Action = diffreport.Add
		case next[name] == nil:
			change.Action = diffreport.Remove
		}
		list = append(list, change)
	}
	return list
}

func describePorts(streams []*model.Stream) map[string][]string {
	facts := make(map[string][]string, len(streams))
	for _, s := range streams {
		owner := fmt.Sprintf("of %s %s/%s", s.Kind, s.Namespace, s.Name)
		name := services.URL(s)
		lines := slices.Concat([]string{owner}, services.Targets(s), []string{"method: " + string(services.WayOf(s))}, services.Features(s))
		if len(s.ServerNames) > 0 { // the first name may change, too
			name = fmt.Sprintf("%s://%s %s", s.Transport, s.Address, owner)
		}
		for _, host := range s.ServerNames {
			lines = append(lines, "for "+string(host))
		}
		facts[name] = append(facts[name], lines...)
	}
	return facts
}
