// Package diff computes what would change if the running daemon served other manifests: which hosts, paths and endpoints it would push
// to nginx, why nginx would reload, and which problems would appear or disappear. `headgate diff` prints the result.
//
// The daemon reports the inputs of its last build, and the caller builds the other manifests in its own process, so a comparison changes
// nothing.
//
// The daemon pushes its routing state to nginx as objects. Each object has a JSON body and a name, such as "host/shop.test". The code calls
// that name a pointer. Secrets in a body never leave the daemon, and are compared by their hashes.
package diff

import (
	"context"
	"encoding/json"
	"net/http"
	"net/netip"

	"headgate/api/admin"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// Applied is the response to GET /v1/applied. It describes the state that the daemon has applied to nginx, and has the inputs that
// another process needs to repeat the daemon's build.
type Applied struct {
	Version  string `json:"version"`  // of the daemon
	Revision uint64 `json:"revision"` // identifies the last push to nginx
	// Known is false until the daemon has learned which state nginx currently holds.
	Known bool `json:"known"`

	Config          nginxconf.Config  `json:"config"`        // the metadata of nginx.conf, without the file's text
	LuaBuild        string            `json:"luaBuild"`      // identifies the Lua code that nginx runs
	Schema          int               `json:"schema"`        // the format version of the pushed objects
	StateBytes      int64             `json:"stateBytes"`    // size of the shared memory for pushed objects
	MemoryRefused   bool              `json:"memoryRefused"` // the last push did not fit into that memory
	Pointers        map[string]string `json:"pointers"`      // object name -> hash of its body
	BodySizesByHash map[string]int    `json:"bodies"`        // hash of a body -> its length in bytes

	// Identities are the settings for TLS connections to backends that Config refers to.
	Identities []Identity `json:"identities,omitempty"`

	// Streams are the served TCP and UDP ports. Leases are the IP addresses assigned to load balancers.
	Streams []*model.Stream `json:"streams,omitempty"`
	Leases  []ipam.Lease    `json:"leases,omitempty"`
	// RefusedPorts are the Gateway ports that this host cannot open, each with the reason.
	RefusedPorts map[netip.AddrPort]string `json:"refusedPorts,omitempty"`
	// TakenUDP are the ports of UDP listeners that another program on this host has already bound.
	TakenUDP map[netip.AddrPort]compose.TakenPort `json:"takenUDP,omitempty"`

	// The following fields are the inputs with which the daemon builds its model and renders nginx.conf.
	Options            Options                `json:"options"`
	Layout             nginxconf.Layout       `json:"layout"`
	Resolutions        []*snapshot.Resolution `json:"resolutions"`
	HealthCheckResults []snapshot.Verdict     `json:"verdicts"`
	Providers          []*snapshot.Provider   `json:"providers,omitempty"`
	PodReachability    *reach.Table           `json:"ways,omitempty"`
	StateDir           string                 `json:"stateDir"`
	LastGoodFile       string                 `json:"lastGood"` // path of the file with the last valid versions of broken objects
	PluginDir          string                 `json:"pluginDir,omitempty"`
	ACMEDir            string                 `json:"acmeDir,omitempty"` // "" if the daemon does not use the ACME certificate store
	// Manifests are the daemon's manifest folders. Objects are the Kubernetes objects of its last build, and are set only inside the
	// daemon's process.
	Manifests []string           `json:"manifests,omitempty"`
	Objects   *snapshot.Snapshot `json:"-"`
	// BuilderState is what the daemon's builder remembers beyond Objects. It is set only inside the daemon, and after its first pass.
	BuilderState *compose.PersistentState `json:"-"`

	// Clusters and ClusterTestNetworks are copied from Objects, because manifest folders do not contain the endpoints of other clusters.
	Clusters            []*snapshot.Cluster `json:"clusters,omitempty"`
	ClusterTestNetworks []netip.Prefix      `json:"clusterTestNetworks,omitempty"`

	// IngressNginx and IngressClasses name the ConfigMaps that Options depend on. PreviewSettings computes the Options that would result
	// from editing those ConfigMaps.
	IngressNginx    config.IngressNginx   `json:"ingressNginx,omitzero"`
	IngressClasses  []config.IngressClass `json:"ingressClasses,omitempty"`
	PreviewSettings PreviewSettings       `json:"-"`

	Problems []admin.Problem `json:"problems"`
}

// DaemonState is the daemon's state at one point in time: the summary that it sends to clients, and the objects for nginx that
// Applied.Pointers refers to.
type DaemonState struct {
	Summary Applied
	State   luastate.State
}

// Handler serves GET /v1/applied. By default the response is an Applied. With ?pointer=NAME it is the pushed object of that name, and
// with ?state it is all pushed objects. Private keys in objects are replaced by their hashes.
func Handler(currentState func(context.Context) (DaemonState, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		daemonState, err := currentState(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		var body []byte
		if r.URL.Query().Has("state") {
			body = luastate.Redacted(daemonState.State)
		} else if pointer := r.URL.Query().Get("pointer"); pointer != "" {
			body = luastate.Redacted(selectObject(daemonState.State, pointer))
		} else if body, err = json.Marshal(daemonState.Summary); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(body) // fails only if the client has disconnected
	})
}

func selectObject(s luastate.State, pointer string) luastate.State {
	if o := s.Find(pointer); o != nil {
		return luastate.NewState(o)
	}
	return luastate.State{}
}
