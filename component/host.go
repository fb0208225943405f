package component

import (
	"context"
	"log/slog"
	"net/netip"

	"k8s.io/client-go/kubernetes"

	"headgate/api/admin"
	"headgate/api/auth"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/admission"
	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/group"
	"headgate/group/gossip"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
	"headgate/sync/source/manifeststore"
	"headgate/sync/telemetry/clients"
	"headgate/sync/telemetry/traffic"
)

// Host holds the settings and services that the daemon offers to its components, which are features such as ACME. Their tasks and
// hooks may use it from any goroutine.
//
// The generator of the reference pages builds all components with a Host in which only Log is set.
type Host struct {
	// Name is this host's name in its group.
	Name    string
	Version string
	// IsTemporary is true in the temporary gateway of a command such as `headgate explain`. Components must then not contact other machines.
	IsTemporary bool
	// FirstStart is true if the daemon found no saved proxy state at its start, as on a newly installed host.
	FirstStart bool

	Log     *slog.Logger
	Paths   assemble.Paths
	Machine assemble.Machine

	// Config is the configuration at the daemon's start. Use it for the keys whose changes only take effect after a restart.
	Config config.Config
	// CurrentConfig returns the configuration after the last reload. Do not modify the result.
	CurrentConfig func() *config.Config
	// CurrentOptions returns the build options derived from CurrentConfig. Do not modify the result.
	CurrentOptions func() *compose.Options
	// CurrentIncludes returns the administrator's nginx directives that are in force. Do not modify the result.
	CurrentIncludes func() []nginxconf.Include

	// SavedObjectNames returns the names of the objects in the saved proxy state (the state log), such as "cert/shop/tls". The proxy serves
	// these objects until the daemon has built its first configuration.
	SavedObjectNames func() []string
	LoopStatus       func() reconcile.Status
	// NewestObjects returns the current Kubernetes objects, including the objects that components add. They may be newer than what the
	// proxy serves. For example, the reconcile loop holds back a suspicious mass deletion (the loss guard), but the deleted objects are
	// already missing here. The result is complete after the first call of Component.AfterSync.
	NewestObjects func() *snapshot.Snapshot
	Manifests     *manifeststore.Overlay
	// Cluster is nil if the daemon reads no cluster.
	Cluster *Cluster

	Proxy        *luapush.Client
	ProxyProcess func() *nginxproc.Proxy
	// ForwardingStats returns the kernel's counters of the TCP and UDP services. Do not call it if IsTemporary is set.
	ForwardingStats func(context.Context) (map[forward.Key]forward.Stats, error)
	// Validator asks nginx whether it would accept a regular expression or a setting.
	Validator admission.Proxy
	Traffic   *traffic.Meter
	Clients   *clients.Store
	Metrics   *admin.Metrics
	Tokens    *auth.Keyring
}

// Cluster gives access to the Kubernetes API server.
type Cluster struct {
	// Client returns nil until the daemon has a connection.
	Client func() kubernetes.Interface
	// Lookup reads a Secret or ConfigMap that is not watched.
	Lookup func(ctx context.Context, kind string, key snapshot.Key) snapshot.Object
	// ForbidsSecrets reports whether headgate lacks the grant for the Secrets of a namespace.
	ForbidsSecrets func(ctx context.Context, namespace string) bool
	APIServers     func() []netip.Addr
	// Credentials returns the credentials for health checks of the API servers.
	Credentials func() vipclient.ClusterCredentials
}

// InGroup reports whether this host is configured as a member of a group. A reload can change the result.
func (h *Host) InGroup() bool {
	return !h.IsTemporary && h.CurrentConfig().InGroup()
}

// Channel returns an RPC client, not a Go channel, with which a component sends requests to the other hosts.
func (h *Host) Channel(topic gossip.Topic) group.Channel {
	return channel{Group: vipclient.Group{Paths: vipclient.PathsOf(h.Config), Topic: topic}, host: h}
}

type channel struct {
	vipclient.Group
	host *Host
}

func (c channel) Members(ctx context.Context) ([]string, error) {
	if !c.host.InGroup() {
		return nil, nil
	}
	return c.Group.Members(ctx)
}
