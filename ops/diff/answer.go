// Package diff computes what would change if the running daemon served other manifests: which hosts, paths and peers are pushed, why
// nginx reloads, and which problems come and go. The daemon reports its applied state and its options (Answer). The caller builds, renders and
// plans with those in its own process, and changes nothing. Bodies with secrets never leave the daemon, and are compared by their hashes.
// `headgate diff` prints the result.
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

// Answer is the daemon's account, as GET /v1/applied sends it.
type Answer struct {
	Version  string `json:"version"`
	Revision uint64 `json:"revision"`
	// Known is false while the daemon does not know what the proxy has.
	Known bool `json:"known"`

	Config        nginxconf.Config  `json:"config"` // without its text
	LuaBuild      string            `json:"luaBuild"`
	Schema        int               `json:"schema"`
	StateBytes    int64             `json:"stateBytes"`
	MemoryRefused bool              `json:"memoryRefused"`
	Pointers      map[string]string `json:"pointers"` // to hashes of bodies
	Bodies        map[string]int    `json:"bodies"`   // lengths by hash

	// Identities are those that profiles of Config name.
	Identities []Identity `json:"identities,omitempty"`

	// Streams are the TCP and UDP ports, and Leases the addresses of load balancers.
	Streams []*model.Stream `json:"streams,omitempty"`
	Leases  []ipam.Lease    `json:"leases,omitempty"`
	// RefusedPorts are those of Gateways that this host cannot open.
	RefusedPorts map[netip.AddrPort]string `json:"refusedPorts,omitempty"`
	// TakenUDP are the ports of UDP listeners that other programs of this host have.
	TakenUDP map[netip.AddrPort]compose.TakenPort `json:"takenUDP,omitempty"`

	// With these the daemon builds and renders.
	Options     Options                `json:"options"`
	Layout      nginxconf.Layout       `json:"layout"`
	Resolutions []*snapshot.Resolution `json:"resolutions"`
	Verdicts    []snapshot.Verdict     `json:"verdicts"`
	Providers   []*snapshot.Provider   `json:"providers,omitempty"`
	Ways        *reach.Table           `json:"ways,omitempty"`
	StateDir    string                 `json:"stateDir"`
	LastGood    string                 `json:"lastGood"` // file
	PluginDir   string                 `json:"pluginDir,omitempty"`
	ACMEDir     string                 `json:"acmeDir,omitempty"` // "" if the daemon does not use the store
	// Manifests are the daemon's folders. Objects are those of its last build, and known only within its process.
	Manifests []string           `json:"manifests,omitempty"`
	Objects   *snapshot.Snapshot `json:"-"`

	// Clusters and ClusterTestNetworks are those of Objects. A comparison of folders needs the endpoints of the other clusters.
	Clusters            []*snapshot.Cluster `json:"clusters,omitempty"`
	ClusterTestNetworks []netip.Prefix      `json:"clusterTestNetworks,omitempty"`

	// IngressNginx and IngressClasses name the ConfigMaps that Options depend on, and Foresee gives the Options of other versions of them.
	IngressNginx   config.IngressNginx   `json:"ingressNginx,omitzero"`
	IngressClasses []config.IngressClass `json:"ingressClasses,omitempty"`
	Foresee        Foresee               `json:"-"`

	Problems []admin.Problem `json:"problems"`
}

// Moment is an Answer, and the objects that its pointers may point to.
type Moment struct {
	Answer Answer
	State  luastate.State
}

// Handler answers GET /v1/applied with the Answer, and with ?pointer=… the one object as luastate.Redacted writes it:
// private keys are hashes. With ?state it is all of them.
func Handler(tell func(context.Context) (Moment, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		moment, err := tell(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		var body []byte
		if r.URL.Query().Has("state") {
			body = luastate.Redacted(moment.State)
		} else if pointer := r.URL.Query().Get("pointer"); pointer != "" {
			body = luastate.Redacted(only(moment.State, pointer))
		} else if body, err = json.Marshal(moment.Answer); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(body) // a client that left needs no answer
	})
}

func only(s luastate.State, pointer string) luastate.State {
	if o := s.Find(pointer); o != nil {
		return luastate.NewState(o)
	}
	return luastate.State{}
}
