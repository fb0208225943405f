package groupsync

import (
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"headgate/component"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/group/drift"
)

// stamp is a cheap way to notice that the facts may have changed. It differs after every reload and every pass of the reconcile loop.
type stamp struct {
	config *config.Config
	passes uint64
	result *compose.Result
}

func stampOf(h *component.Host) stamp {
	loop := h.LoopStatus()
	return stamp{config: h.CurrentConfig(), passes: loop.Passes, result: loop.Result}
}

func facts(h *component.Host) drift.Facts {
	items := map[drift.Part]drift.Items{
		drift.Configuration: maps.All(h.CurrentConfig().GroupWideValues()),
		drift.Manifests:     maps.All(h.Manifests.Digests()),
	}
	if files, known := installedFiles(h); known {
		// Only the names of the files are compared, because their content may rightly differ. An nginx file may contain the host's own address,
		// and each host updates its country database by itself.
		names := map[string]string{}
		for _, name := range files {
			names[name] = ""
		}
		items[drift.Files] = maps.All(names)
	}
	// A daemon that has restarted while its cluster is unreachable has built nothing, so it cannot describe what its proxy serves.
	if loop := h.LoopStatus(); loop.Result != nil && !loop.Pushed.Empty() {
		items[drift.State] = servedItems(loop.Pushed, loop.Result)
	}
	return drift.Facts{Version: h.Version, Items: items}
}

// installedFiles names the plugins, nginx directives and country database that are in force. They are known after the first build.
// Hosts of other releases compare these names, so the wording must not change.
func installedFiles(h *component.Host) (names []string, known bool) {
	objects := h.LoopStatus().Objects
	if objects == nil {
		return nil, false
	}
	for _, plugin := range objects.Plugins {
		names = append(names, "plugin "+plugin.Name+".lua")
	}
	for _, file := range h.CurrentIncludes() {
		names = append(names, fmt.Sprintf("nginx file %s/%s", file.Context, file.Name))
	}
	if h.CurrentOptions().WhyNoCountryLookup == "" {
		names = append(names, "country database")
	}
	return names, true
}

// servedItems uses the endpoints from Kubernetes, because the addresses that the proxy really uses depend on each host's health checks and
// network routes.
func servedItems(pushed luastate.State, r *compose.Result) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		if !yieldPushedItems(pushed, r.IdentityProviders, yield) {
			return
		}
		var text []byte
		for b := range r.Backends.All() {
			// The value is only compared, so it needs no separators: "10.0.0.1:80false10.0.0.2:80true".
			text = text[:0]
			for _, e := range b.Endpoints {
				text = e.Address.AppendTo(text)
				text = strconv.AppendBool(text, e.Draining)
			}
			if !yield("endpoints of "+b.ID(), string(text)) {
				return
			}
		}
		yieldStreams(r, yield)
	}
}

// A Service on the hosts' own addresses has other addresses on each host, so only its ports are compared.
func yieldStreams(r *compose.Result, yield func(name, value string) bool) {
	isOnHosts := map[snapshot.Key]bool{}
	for _, service := range r.ServicesOnHosts {
		isOnHosts[service.Key] = true
	}
	isListed := map[string]bool{}
	for _, s := range r.Model.Streams {
		object := s.Kind + " " + s.Namespace + "/" + s.Name
		name := drift.PortItem(object, s.Address, string(s.Transport), string(s.ServerName))
		if s.Kind == "Service" && isOnHosts[snapshot.Key{Namespace: s.Namespace, Name: s.Name}] {
			name = fmt.Sprintf("port %d/%s of %s", s.Address.Port(), s.Transport, object)
			s = new(*s)
			s.Address = netip.AddrPort{}
			if isListed[name] {
				continue
			}
			isListed[name] = true
		}
		text, _ := json.Marshal(s) // cannot fail for this type
		if !yield(name, string(text)) {
			return
		}
	}
}

// An object's key is "KIND/NAME". The kind "setting" covers two different things:
//   - The settings "global", "ports" and "port/ADDRESS" come from each gateway host's own configuration, and are left out.
//   - All others are values that several routes share, such as API keys. Their names may be hashes of secrets, so they become one item.
func yieldPushedItems(pushed luastate.State, providers []*model.Shared, yield func(name, value string) bool) bool {
	objects := pushed.Objects()
	hashes := newCommonHashes(objects, providers)
	var sharedHashes []string
	for _, o := range objects {
		kind, name, _ := strings.Cut(o.Key, "/")
		isFromOwnConfig := name == "global" || strings.HasPrefix(name, "port")
		switch {
		case kind == "upstream": // servedItems lists the endpoints instead
		case kind != "setting":
			if !yield(strings.TrimSpace(kind+" "+name), hashes.hashOf(o)) {
				return false
			}
		case !isFromOwnConfig:
			sharedHashes = append(sharedHashes, hashes.hashOf(o))
		}
	}
	slices.Sort(sharedHashes) // The objects came sorted by name, but some names differ between hosts.
	return yield("keys, lists or listeners that routes share", strings.Join(slices.Compact(sharedHashes), ""))
}
