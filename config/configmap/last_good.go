package configmap

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"headgate/config"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
)

// Kept holds the last good values of an ingress-nginx ConfigMap. The daemon stores it on disk, so that the values survive an outage of
// the API server and a restart. It is never modified after Apply has returned it.
type Kept struct {
	// ConfigMap is the "namespace/name" of the ConfigMap, or "" if it has never been read.
	ConfigMap string `json:"configMap,omitempty"`
	// Values has the accepted values of the keys that headgate supports.
	Values map[string]string `json:"values,omitempty"`
	// Broken lists the access control keys that have an invalid value and no last good value.
	Broken []string `json:"broken,omitempty"`
	// Classes has the values of each Ingress class that has its own ConfigMap, by class name.
	Classes map[string]Kept `json:"classes,omitempty"`
	// Ports are the ConfigMaps of TCP and UDP services, as they were last read.
	Ports []*snapshot.ConfigMap `json:"ports,omitempty"`

	// servedWithoutConfigMap is set if this host has already served traffic although it has never read the ConfigMap. Releases up to 0.4
	// allowed that. For such a host, a missing ConfigMap is only a warning. A new host serves nothing until the ConfigMap exists.
	servedWithoutConfigMap bool
}

// File returns the path at which the daemon stores the last good values.
func File(stateDir string) string { return filepath.Join(stateDir, "configmap.json") }

// ErrNotStored is normal on a new host. A host with stored routes must not serve them, because the values may have restricted access.
var ErrNotStored = errors.New("the values of the ConfigMap are not stored")

// Load reads the stored values from c.StateDir. It returns ErrNotStored if c takes settings from a ConfigMap, and there is no file.
func Load(c config.Config) (Kept, error) {
	if len(c.ConfigMaps()) == 0 {
		return Kept{}, nil
	}
	stored, err := statefile.Read(File(c.StateDir), statefile.JSON[*Kept])
	if stored == nil && err == nil && len(c.SettingsConfigMaps()) > 0 {
		err = fmt.Errorf("%s: %w", File(c.StateDir), ErrNotStored)
	}
	if stored == nil || err != nil {
		return Kept{}, err
	}
	// The daemon writes the file only when it applies a configuration. So if the file exists but names no ConfigMap, the daemon has served
	// traffic without one.
	k := *stored
	k.servedWithoutConfigMap = k.ConfigMap == ""
	for name, class := range k.Classes {
		class.servedWithoutConfigMap = class.ConfigMap == ""
		k.Classes[name] = class
	}
	k.Ports = slices.DeleteFunc(k.Ports, func(o *snapshot.ConfigMap) bool { return o == nil }) // a damaged file may contain null
	return k, nil
}

func (k Kept) Save(stateDir string) error { return statefile.Save(File(stateDir), k, 0o640) }

func (k Kept) ReplaceUnreadablePorts(s *snapshot.Snapshot) *snapshot.Snapshot {
	for _, lastGood := range k.Ports {
		if found := s.ConfigMap(lastGood.Key); found != nil && found.Unreadable != "" {
			next := *s // snapshots are immutable, so change a copy
			next.ConfigMaps = slices.Clone(s.ConfigMaps)
			next.ConfigMaps[slices.Index(s.ConfigMaps, found)] = lastGood
			s = &next
		}
	}
	return s
}

func (a *applier) recordPortConfigMaps(last []*snapshot.ConfigMap) {
	repaired := Kept{Ports: last}.ReplaceUnreadablePorts(a.snapshot)
	a.Kept.Ports = nil
	for _, name := range a.fileConfig.PortConfigMaps() {
		key, _ := config.ParseKey(name)
		found := repaired.ConfigMap(key)
		if found == nil || found.Unreadable != "" { // deleted, or unreadable without a last good version
			continue
		}
		a.Kept.Ports = append(a.Kept.Ports, found)
		if why := a.snapshot.ConfigMap(key).Unreadable; why != "" { // the original is unreadable, so found is the last good version
			a.Problems = append(a.Problems, problem.Problem{
				Object: problem.ObjectOf("ConfigMap", &found.Meta), Reason: problem.InvalidConfigMap,
				Message: "the ConfigMap cannot be read: " + why + "; until that is fixed, its last ports are served",
				Effect:  problem.LastGood,
			})
		}
	}
}
