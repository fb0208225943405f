package groupsync

import (
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/sync/component"
	"headgate/sync/config"
	"headgate/sync/group/agreement"
)

// stamp is a cheap way to notice that the facts may have changed: it differs after every reload and every sync run.
type stamp struct {
	config *config.Config
	passes uint64
	result *compose.Result
}

func stampOf(h *component.Host) stamp {
	loop := h.Loop()
	return stamp{config: h.CurrentConfig(), passes: loop.Passes, result: loop.Result}
}

// facts returns everything that should be equal on all hosts of a group.
func facts(h *component.Host) agreement.Facts {
	loop := h.Loop()
	return agreement.Facts{Version: h.Version, Items: map[agreement.Part]agreement.Items{
		agreement.Configuration: maps.All(h.CurrentConfig().Common()),
		agreement.Manifests:     maps.All(h.Manifests.Digests()),
		agreement.State:         servedItems(loop.Pushed, loop.Result),
	}}
}

// servedItems lists the served state. It compares an upstream by its endpoints, because the peers in use depend on each host's own
// health checks and routes. r is nil before the first build.
func servedItems(pushed luastate.State, r *compose.Result) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		if r == nil || !pushedItems(pushed, r.Providers, yield) {
			return
		}
		var text []byte
		for _, b := range r.Backends {
			text = text[:0]
			for _, e := range b.Endpoints {
				text = strconv.AppendBool(e.Address.AppendTo(text), e.Draining)
			}
			if !yield("endpoints of "+string(b.Upstream), string(text)) {
				return
			}
		}
		for _, s := range r.Model.Streams {
			text, _ = json.Marshal(s) // it has nothing that cannot be encoded
			name := fmt.Sprintf("%s %s/%s at %s/%s %s", s.Kind, s.Namespace, s.Name, s.Address, string(s.Transport), string(s.ServerName))
			if !yield(strings.TrimSpace(name), string(text)) {
				return
			}
		}
	}
}

// pushedItems has one item for all values that routes share, because their names may be hashes of secrets. Each host fetches the keys of
// providers at its own time, and the ports and the global settings follow from its configuration.
func pushedItems(pushed luastate.State, providers []*model.Shared, yield func(name, value string) bool) bool {
	isProvider := func(name string) bool {
		return slices.ContainsFunc(providers, func(p *model.Shared) bool { return p.Name == name })
	}
	var shared strings.Builder
	for _, o := range pushed.Objects() {
		kind, name, _ := strings.Cut(o.Pointer, "/")
		switch {
		case kind == "upstream":
		case kind != "setting":
			if !yield(strings.TrimSpace(kind+" "+name), o.Hash) {
				return false
			}
		case name != "global" && !strings.HasPrefix(name, "port") && !isProvider(name):
			shared.WriteString(o.Hash)
		}
	}
	return yield("keys, lists or listeners that routes share", shared.String())
}
