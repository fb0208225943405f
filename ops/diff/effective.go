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
type EffectiveSettings struct {
	Options  Options           `json:"options"` // for building the routing model
	Layout   nginxconf.Layout  `json:"layout"`  // for rendering nginx.conf
	Problems []problem.Problem `json:"problems"`
	// Changed are the keys of the configuration whose values would change.
	Changed []string `json:"changed"`
}

// PreviewSettings computes the settings that would result from the ConfigMaps in a snapshot, without applying them. The computation
// runs in the daemon, because it depends on the daemon's configuration file, its nginx and the last valid values.
type PreviewSettings func(context.Context, *snapshot.Snapshot) (EffectiveSettings, error)

func (preview PreviewSettings) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	const maxBodyBytes = 16 << 20
	var request struct {
		ConfigMaps []snapshot.ConfigMap `json:"ConfigMaps"`
		Faults     []snapshot.Fault     `json:"Faults"` // errors from parsing the manifests
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBodyBytes)).Decode(&request); err != nil {
		http.Error(w, "decode the ConfigMaps: "+err.Error(), http.StatusBadRequest)
		return
	}
	inputs := &snapshot.Snapshot{Faults: request.Faults}
	for i := range request.ConfigMaps {
		inputs.ConfigMaps = append(inputs.ConfigMaps, &request.ConfigMaps[i])
	}
	settings, err := preview(r.Context(), inputs)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(settings) // fails only if the client has disconnected
}

func remotePreview(runtimeDir string) PreviewSettings {
	return func(ctx context.Context, inputs *snapshot.Snapshot) (settings EffectiveSettings, err error) {
		body, err := admin.Send(ctx, runtimeDir, admin.Request{Method: http.MethodPost, Path: "/v1/applied", Body: inputs})
		if err == nil {
			err = json.Unmarshal(body, &settings)
		}
		if err != nil {
			return settings, fmt.Errorf("ask the daemon: %w", err)
		}
		return settings, nil
	}
}

func (c *comparison) useConfigMap(ctx context.Context, s *snapshot.Snapshot) []problem.Problem {
	current := &c.current
	partialConfig := config.Config{Compat: config.Compat{IngressNginx: current.IngressNginx}, IngressClasses: current.IngressClasses}
	configMapNames := strings.Join(partialConfig.SettingsConfigMaps(), " or ")
	if configMapNames == "" || current.PreviewSettings == nil {
		return nil
	}
	inputs, _ := configmap.Inputs(partialConfig, s)
	settings, err := current.PreviewSettings(ctx, inputs)
	if err != nil {
		c.addNote("ConfigMap %s is not compared: %v", configMapNames, err)
		return nil
	}
	// The host's own addresses and those of the API servers do not depend on the ConfigMaps, so keep the daemon's current values.
	settings.Options.OwnAddresses = current.Options.OwnAddresses
	settings.Options.APIServers = current.Options.APIServers
	settings.Options.OnHosts = current.Options.OnHosts
	current.Options = settings.Options
	current.Layout = settings.Layout
	if len(settings.Changed) > 0 {
		c.addNote("ConfigMap %s changes %s", configMapNames, strings.Join(settings.Changed, ", "))
	}
	return settings.Problems
}
