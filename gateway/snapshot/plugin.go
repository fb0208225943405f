package snapshot

import (
	"slices"
	"strings"
)

// Plugin is a Lua file that the administrator of this host has installed. It is not one of Kinds, so that neither a cluster nor a
// manifest can bring code.
type Plugin struct {
	Name string `json:"Name"`
	// Origin is the file, or begins with AppliedOrigin.
	Origin string `json:"Origin"`
	Source string `json:"-"`
	// Hooks are the names of those that it has, sorted.
	Hooks []string `json:"Hooks"`
	// Finite is set if it has no loop and no function besides its hooks, so that each hook ends by itself.
	Finite bool `json:"Finite"`
	// Schema describes its configuration, as an object. It is nil if the plugin takes any.
	Schema *PluginField `json:"Schema"`
}

// PluginField describes a value in the configuration of a plugin.
type PluginField struct {
	Type     string                  `json:"type"`
	Doc      string                  `json:"doc"`
	Required bool                    `json:"required"`
	Default  any                     `json:"default"`
	Enum     []any                   `json:"enum"`
	Min      *float64                `json:"min"`
	Max      *float64                `json:"max"`
	Pattern  string                  `json:"pattern"`
	Items    *PluginField            `json:"items"`
	Fields   map[string]*PluginField `json:"fields"`
}

// Plugin returns the plugin of a name, or nil.
func (s *Snapshot) Plugin(name string) *Plugin {
	if at := slices.IndexFunc(s.Plugins, func(p *Plugin) bool { return p.Name == name }); at >= 0 {
		return s.Plugins[at]
	}
	return nil
}

// WithPlugins returns a copy of s with further plugins and faults. Each plugin replaces the one of its name.
func (s *Snapshot) WithPlugins(plugins []*Plugin, faults []Fault) *Snapshot {
	if len(plugins)+len(faults) == 0 {
		return s
	}
	next := *s
	all := slices.Concat(plugins, s.Plugins)
	slices.SortStableFunc(all, func(a, b *Plugin) int { return strings.Compare(a.Name, b.Name) })
	next.Plugins = slices.CompactFunc(all, func(a, b *Plugin) bool { return a.Name == b.Name })
	next.Faults = slices.Concat(s.Faults, faults)
	return &next
}
