package diff

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"headgate/api/admin"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/nginxconf"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// EffectiveSettings are the settings that the daemon would use after an edit to its ingress-nginx-style ConfigMap. That ConfigMap
// holds global settings, so a diff must apply it before it builds the other manifests.
type Effective struct {
	Options  Options           `json:"options"`
	Layout   nginxconf.Layout  `json:"layout"`
	Problems []problem.Problem `json:"problems"`
	// Changed are the keys of the configuration whose values would change.
	Changed []string `json:"changed"`
}

// PreviewSettings computes the settings that would result from the ConfigMaps in a snapshot, without applying them. The computation
// runs in the daemon, because it depends on the daemon's configuration file, its nginx and the last valid values.
type Foresee func(context.Context, *snapshot.Snapshot) (Effective, error)

// ServeHTTP serves POST /v1/applied. The request carries the ConfigMaps, and the response is the EffectiveSettings.
func (f Foresee) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	const mostBytes = 16 << 20
	var sent struct {
		ConfigMaps []snapshot.ConfigMap `json:"ConfigMaps"`
		Faults     []snapshot.Fault     `json:"Faults"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, mostBytes)).Decode(&sent); err != nil {
		http.Error(w, "decode the ConfigMaps: "+err.Error(), http.StatusBadRequest)
		return
	}
	inputs := &snapshot.Snapshot{Faults: sent.Faults}
	for i := range sent.ConfigMaps {
		inputs.ConfigMaps = append(inputs.ConfigMaps, &sent.ConfigMaps[i])
	}
	e, err := f(r.Context(), inputs)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(e) // fails only if the client has disconnected
}

// remotePreview returns a PreviewSettings that calls the daemon through its admin socket in runtimeDir.
func foreseeBy(runtimeDir string) Foresee {
	return func(ctx context.Context, inputs *snapshot.Snapshot) (e Effective, err error) {
		body, err := admin.Send(ctx, runtimeDir, admin.Request{Method: http.MethodPost, Path: "/v1/applied", Body: inputs})
		if err == nil {
			err = json.Unmarshal(body, &e)
		}
		if err != nil {
			return e, fmt.Errorf("ask the daemon: %w", err)
		}
		return e, nil
	}
}

// useConfigMap replaces the comparison's build options and nginx layout with the ones that result from the ConfigMaps in s. It returns
// the problems found in those ConfigMaps.
func (c *comparison) useConfigMap(ctx context.Context, s *snapshot.Snapshot) []problem.Problem {
	a := &c.answer
	file := config.Config{Compat: config.Compat{IngressNginx: a.IngressNginx}, IngressClasses: a.IngressClasses}
	names := strings.Join(file.SettingsConfigMaps(), " or ")
	if names == "" || a.Foresee == nil {
		return nil
	}
	inputs, _ := configmap.Inputs(file, s)
	e, err := a.Foresee(ctx, inputs)
	if err != nil {
		c.note("ConfigMap %s is not compared: %v", names, err)
		return nil
	}
	// These addresses do not depend on the ConfigMaps, so keep the daemon's current values.
	e.Options.OwnAddresses = a.Options.OwnAddresses
	e.Options.APIServers = a.Options.APIServers
	a.Options = e.Options
	a.Layout = e.Layout
	if len(e.Changed) > 0 {
		c.note("ConfigMap %s changes %s", names, strings.Join(e.Changed, ", "))
	}
	return e.Problems
}
