package configmap

import (
	"path/filepath"
	"slices"

	"headgate/config"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
)

// Kept is what outlasts an outage of the API server and a restart. It is never changed once Apply has returned it.
type Kept struct {
	// ConfigMap is the one that the values are from; "" if it was never read.
	ConfigMap string `json:"configMap,omitempty"`
	// Values are those in force, of the keys that have an effect.
	Values map[string]string `json:"values,omitempty"`
	// Broken are the restrictions that have a wrong value and no last good one.
	Broken []string `json:"broken,omitempty"`
	// Classes has the same for the ConfigMap of each class, by the name of the class.
	Classes map[string]Kept `json:"classes,omitempty"`
	// Ports are the ConfigMaps of TCP and UDP services, as they were last read.
	Ports []*snapshot.ConfigMap `json:"ports,omitempty"`

	// servedWithout is set if this host has already served without ever having read the ConfigMap, as releases up to 0.4 did.
	servedWithout bool
}

// File is where a daemon keeps its Kept.
func File(stateDir string) string { return filepath.Join(stateDir, "configmap.json") }

// Load reads what the daemon of c has saved. No file means nothing.
func Load(c config.Config) (Kept, error) {
	if len(c.ConfigMaps()) == 0 {
		return Kept{}, nil
	}
	stored, err := statefile.Read(File(c.StateDir), statefile.JSON[*Kept])
	if stored == nil || err != nil {
		return Kept{}, err
	}
	// The daemon writes the file only when it applies a configuration. So a file without a ConfigMap shows that it has served without one.
	k := *stored
	k.servedWithout = k.ConfigMap == ""
	for name, class := range k.Classes {
		class.servedWithout = class.ConfigMap == ""
		k.Classes[name] = class
	}
	k.Ports = slices.DeleteFunc(k.Ports, func(o *snapshot.ConfigMap) bool { return o == nil })
	return k, nil
}

// Save replaces the file.
func (k Kept) Save(stateDir string) error { return statefile.Save(File(stateDir), k, 0o640) }

// Complete returns s with the kept ConfigMaps of ports in place of those that cannot be read.
func (k Kept) Complete(s *snapshot.Snapshot) *snapshot.Snapshot {
	for _, kept := range k.Ports {
		if found := s.ConfigMap(kept.Key); found != nil && found.Unreadable != "" {
			next := *s
			next.ConfigMaps = slices.Clone(s.ConfigMaps)
			next.ConfigMaps[slices.Index(s.ConfigMaps, found)] = kept
			s = &next
		}
	}
	return s
}

// keepPorts notes the ConfigMaps of ports, and reports those that are served from last.
func (r *reading) keepPorts(last []*snapshot.ConfigMap) {
	completed := Kept{Ports: last}.Complete(r.snapshot)
	r.Kept.Ports = nil
	for _, name := range r.file.PortConfigMaps() {
		key, _ := config.ParseKey(name)
		found := completed.ConfigMap(key)
		if found == nil || found.Unreadable != "" {
			continue
		}
		r.Kept.Ports = append(r.Kept.Ports, found)
		if why := r.snapshot.ConfigMap(key).Unreadable; why != "" {
			r.Problems = append(r.Problems, problem.Problem{
				Object: problem.ObjectOf("ConfigMap", &found.Meta), Reason: problem.InvalidConfigMap,
				Message: "it cannot be read: " + why + "; until then its last ports are served",
				Effect:  problem.LastGood,
			})
		}
	}
}
