// Package assemble converts the configuration (headgate.yaml) into the inputs of the daemon's components: file paths, the options of
// the cluster watch, and the layout of nginx.conf. It also combines the components' reports into one status.
package assemble

import (
	"path/filepath"
	"slices"
	"strings"
	"time"

	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lossguard"
	"headgate/sync/source/manifests"
)

// Paths are the files of one daemon and its proxy (docs/reference/files.md).
type Paths struct {
	// These files hold the state that the daemon keeps across restarts.

	StateLog             string // the state that was pushed to nginx; contains private keys
	AppliedConf          string // which nginx.conf was applied last
	Streams              string // the routing table of the process that proxies TCP and UDP
	Quarantine           string // backend endpoints that are not used, because their IP addresses may belong to other pods by now
	LossGuardCounts      string // object counts, from which the loss guard (see LossGuard) detects a mass deletion
	LastGood             string // the last valid version of each object whose newest version is invalid
	IdentityProviderKeys string // last good keys of identity providers
	Gateways             string // folder with the most recently read Gateway API objects
	Countries            string // the IP-to-country table built from geoipDatabase; must be next to StateLog
	ACME                 string // folder of accounts and certificates
	Includes             string // the last working version of the administrator's custom nginx directives
	ServedCluster        string // which cluster the group of edge hosts serves, and a digest of the served state
	HostNames            string // the names in publish.hosts that a member has had
	ExpectedFiles        string // names of the files that a new host still has to fetch from the other hosts
	APIServers           string // the cluster's API servers, as they were last listed
	HomeCopy             string // with several clusters: a copy of the objects of the "home" cluster, from which the routes come
	Handover             string // addresses and keys that are carried over when another cluster becomes the home cluster
	WebhookKeys          string // copy of the Secret of the admission webhook

	// nginx runs with the following files.

	ACMESocket     string // the proxy forwards TLS-ALPN-01 challenge connections to this socket
	Conf           string
	PID            string
	Temp           string // the folder, in memory, that nginx.conf names for large bodies and cached responses
	Bodies         string // the folder on disk that really holds them; Temp contains symlinks to it
	ErrorQueue     string // queue for nginx's error messages about requests, before they reach ErrorLog
	ProxyDir       string // 0750 folder of the proxy's sockets
	ControlSocket  string
	ErrorLog       string // a file, or "stderr"
	Output         string // stdout and stderr of an nginx that the daemon starts itself
	BinaryPathFile string // contains the path of the nginx binary for which nginx.conf was written
	Lua            string // folder with one subfolder per version of the Lua code
	TLS            string // 0750 folder of the certificates and CAs for TLS to backends
}

// AcceptedConfigFile is the path of a copy of the configuration file that the daemon accepted last. All of headgate's systemd units start
// from the copy if the original file is invalid.
func AcceptedConfigFile(stateDir string) string { return filepath.Join(stateDir, "headgate.yaml") }

// PathsOf returns the paths of all files, which are below c.StateDir and c.RuntimeDir.
func PathsOf(c config.Config) Paths {
	runtimePath := func(name ...string) string { return filepath.Join(append([]string{c.RuntimeDir}, name...)...) }
	p := Paths{
		StateLog:             filepath.Join(c.StateDir, "state.log"),
		AppliedConf:          filepath.Join(c.StateDir, "applied.json"),
		LastGood:             filepath.Join(c.StateDir, "last-good.json"),
		IdentityProviderKeys: filepath.Join(c.StateDir, "providers.json"),
		Gateways:             filepath.Join(c.StateDir, "gateway-api"),
		APIServers:           filepath.Join(c.StateDir, "api-servers.json"),
		Streams:              filepath.Join(c.StateDir, "streams.json"),
		Quarantine:           filepath.Join(c.StateDir, "quarantine.json"),
		LossGuardCounts:      filepath.Join(c.StateDir, "lossguard.json"),
		ACME:                 filepath.Join(c.StateDir, "acme"),
		ACMESocket:           runtimePath(nginxconf.ACMESocket),
		Includes:             filepath.Join(c.StateDir, "includes.json"),
		ServedCluster:        filepath.Join(c.StateDir, "served.json"),
		HostNames:            filepath.Join(c.StateDir, "host-names.json"),
		ExpectedFiles:        filepath.Join(c.StateDir, "expected-files.json"),
		Handover:             filepath.Join(c.StateDir, "clusters", "handover.json"),
		HomeCopy:             filepath.Join(c.StateDir, "clusters", "home.json"),
		WebhookKeys:          filepath.Join(c.StateDir, "webhook.json"),
		Countries:            filepath.Join(c.StateDir, "countries"),
		Bodies:               filepath.Join(c.StateDir, "bodies"),

		Conf:           runtimePath("nginx.conf"),
		PID:            runtimePath("nginx.pid"),
		Temp:           runtimePath("temp"),
		ProxyDir:       runtimePath("proxy"),
		ControlSocket:  runtimePath("proxy", "control.sock"),
		ErrorQueue:     runtimePath("proxy", "errors.queue"),
		ErrorLog:       runtimePath("error.log"),
		Output:         runtimePath("nginx.out"),
		Lua:            runtimePath("lua"),
		TLS:            runtimePath("tls"),
		BinaryPathFile: runtimePath("nginx.binary"),
	}
	if c.Proxy.Mode == config.External {
		p.ErrorLog = "stderr" // systemd sends stderr to the journal of the proxy's unit
		p.PID = runtimePath("proxy", "nginx.pid")
	}
	return p
}

// EffectiveListeners returns a copy of the listeners, with HTTP/3 turned off if the installed nginx does not support it.
func EffectiveListeners(listeners []model.Listener, features nginxproc.Features) []model.Listener {
	served := slices.Clone(listeners)
	for i, l := range served {
		served[i].HTTP3 = l.HTTP3 && features.HTTP3
	}
	return served
}

// MissingFeatures lists the features that c enables but the installed nginx does not support.
func MissingFeatures(c config.Config, features nginxproc.Features) (missing []MissingFeature) {
	if c.Listeners.HTTP3 && !features.HTTP3 {
		missing = append(missing, MissingFeature{
			Key: "listeners.http3", Feature: "HTTP/3", Fallback: "HTTP/1.1 and HTTP/2", RequiredSoftware: nginxproc.NeededForHTTP3,
		})
	}
	if c.Brotli.Enabled && features.Brotli == "" {
		missing = append(missing, MissingFeature{
			Key: "brotli.enabled", Feature: "Brotli", Fallback: "responses without Brotli", RequiredSoftware: nginxproc.NeededForBrotli,
		})
	}
	return missing
}

// MissingFeature describes a configuration key that is turned on although the installed nginx does not support its feature.
type MissingFeature struct {
	Key, Feature     string
	Fallback         string // the protocols or responses that clients get instead, such as "HTTP/1.1 and HTTP/2"
	RequiredSoftware string // the software that would provide the feature
}

// LossGuard returns the limits of the loss guard, which keeps serving objects for a while if many of them vanish at once.
func LossGuard(c config.Config) lossguard.Limits {
	guard := c.LossGuard
	return lossguard.Limits{
		Percent:     guard.Share,
		Minimum:     guard.Minimum,
		Window:      time.Duration(guard.Window),
		MaxHoldTime: time.Duration(guard.Hold),
		// These fields select the routes that headgate serves, because only those routes are counted.
		Controllers: c.ControllerNames,
		Gateways:    routing.AdoptedGatewayKeys(c),
		Class:       c.IngressClass,
	}
}

// SourceIdentity identifies the cluster or the manifest folders that provide the objects. The loss guard ignores object counts that it
// stored for a different source.
func SourceIdentity(c config.Config) string {
	if c.Kubeconfig != "" {
		return "cluster " + c.Kubeconfig + " " + strings.Join(c.Namespaces, ",")
	}
	return "manifests " + strings.Join(c.Manifests, ",")
}

// FolderSourceHealth converts the health of the manifest folders into the input of the loss guard.
func FolderSourceHealth(h manifests.Health) lossguard.SourceHealth {
	return lossguard.SourceHealth{Healthy: h.Healthy, LastFault: h.LastFault, FaultReason: h.FaultReason, LastListingStart: h.Listed}
}

// ClusterSourceHealth converts the health of the cluster connection into the input of the loss guard.
func ClusterSourceHealth(h kubewatch.Health) lossguard.SourceHealth {
	// An error about the kubeconfig makes the source unhealthy, even while the existing connection works.
	hasKubeconfigError := h.KubeconfigError != ""
	return lossguard.SourceHealth{
		Healthy: h.Healthy && !hasKubeconfigError, IsRemote: true, LastFault: h.LastFault, FaultReason: h.FaultReason, LastListingStart: h.Listed,
	}
}

// Secrets returns the Secrets that the daemon reads even outside the watched namespaces: the default certificates and the webhook's keys.
func Secrets(c config.Config) []snapshot.Key {
	var keys []snapshot.Key
	for _, text := range append(c.ClassCertificates(), c.DefaultCertificate, c.Webhook.WatchedSecret()) {
		if namespace, name, found := strings.Cut(text, "/"); found {
			keys = append(keys, snapshot.Key{Namespace: namespace, Name: name})
		}
	}
	return keys
}

// WarnOfMissingFeatures adds a warning to result if an ingress-nginx ConfigMap enables a feature that the installed nginx lacks.
func WarnOfMissingFeatures(result *configmap.Result, features nginxproc.Features) {
	if result.Config.Brotli.Enabled && features.Brotli == "" {
		result.Warn("enable-brotli", problem.PackageMissing, "has no effect because this host needs "+nginxproc.NeededForBrotli)
	}
}
