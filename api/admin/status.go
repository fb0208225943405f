// Package admin implements the daemon's admin socket and its client. It also defines the Status that the socket serves, and the Prometheus
// metrics that are derived from it.
package admin

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/gateway/failure"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/internal/health"
	"headgate/internal/textfile"
	"headgate/vip/grade"
)

// Status is a snapshot of one edge host. `headgate status -o json` prints it, so JSON keys must never be removed or renamed.
type Status struct {
	Version string    `json:"version"`
	PID     int       `json:"pid"`
	Started time.Time `json:"started"`
	Time    time.Time `json:"time"`
	// BinaryVersion is the version of the CLI that requested the status. The CLI sets it.
	BinaryVersion string `json:"binaryVersion,omitempty"`
	// StartedByHand is true if the proxy ends with the daemon, as in a trial on a workstation. No advice may then name a systemd unit.
	StartedByHand bool `json:"-"`

	// State sums up the conditions: "ok", "needs attention", "drained" or "degraded".
	State health.State `json:"state,omitempty"`
	// Conditions lists the faults of the host. At first, it has only those that components and other processes have reported to the daemon.
	// More faults can be derived from the other fields, such as an unreachable proxy. AllConditions returns both kinds, and Normalized stores
	// that complete list in this field.
	Conditions health.List      `json:"conditions"`
	Grade      grade.Assessment `json:"grade,omitzero"`
	// FailedRequests says why requests have failed in the last five minutes, on any host of the group.
	FailedRequests []failure.Summary `json:"failedRequests,omitempty"`
	// IgnoredIngresses describes a few Ingresses that no controller seems to serve, such as those without a class.
	IgnoredIngresses []string `json:"ignoredIngresses,omitempty"`
	// Unserved describes a few Services, Gateways and routes that are valid, but get no traffic to a pod.
	Unserved []string `json:"unserved,omitempty"`

	Source   Source   `json:"source"`
	Revision Revision `json:"revision"`
	Proxy    Proxy    `json:"proxy"`
	StateLog StateLog `json:"stateLog"`
	// The helper processes for VIPs and for TCP proxying. Each is nil if it is neither running nor needed.
	VIPProcess    *Process `json:"vipProcess,omitempty"`
	StreamProcess *Process `json:"streamProcess,omitempty"`
	// Pending lists the reasons why the newest state is not fully applied yet. It is set only for `headgate status --wait`.
	Pending []string `json:"pending,omitempty"`

	HealthChecks Health        `json:"health"`
	LossGuard    LossGuard     `json:"lossGuard"`
	Reach        reach.Summary `json:"reach,omitzero"`
	ConfigMap    *ConfigMap    `json:"configMap,omitempty"`
	Tracing      Tracing       `json:"tracing,omitzero"`
	Group        Group         `json:"group,omitzero"`
	// Clusters is empty unless the configuration lists several.
	Clusters []Cluster `json:"clusters,omitempty"`

	// LastKnownGood is true from the daemon's start until it has read its source completely. The proxy then serves the state that it has
	// loaded from the state log.
	LastKnownGood      bool                `json:"lastKnownGood"`
	LastKnownGoodState *LastKnownGoodState `json:"lastKnownGoodState,omitempty"`
	// Ready is true if the proxy has confirmed that it serves a complete state.
	Ready bool `json:"ready"`
	// Error is the error of the last sync pass, which will be retried. It is empty if the pass succeeded.
	Error           string `json:"error,omitempty"`
	ForwardingError string `json:"forwarding,omitempty"`
	// RefusedConfig says why the configuration file on disk is invalid. The host uses the last accepted configuration instead.
	RefusedConfig string `json:"refusedConfig,omitempty"`
	// PendingRestart lists the changed keys of the configuration that wait for a restart. There is one entry for each affected systemd
	// unit, and it includes the command that restarts the unit.
	PendingRestart []string `json:"pendingRestart,omitempty"`
	// RefusedIncludes lists the rejected custom nginx files in proxy.includeDir, with the reasons. Their last valid versions stay in use.
	RefusedIncludes []string `json:"refusedIncludes,omitempty"`
	// MissingIncludes lists the files of proxy.includeDir that are not applied at all, because nginx accepts no version of them.
	MissingIncludes []string `json:"missingIncludes,omitempty"`
	// FailedComponents lists the host features that cannot start. The daemon keeps serving, and retries them.
	FailedComponents []FailedComponent `json:"failedComponents,omitempty"`
	ACME             []string          `json:"acme,omitempty"`
	// RivalDaemon names another daemon that pushes to the same proxy; "" when there is none.
	RivalDaemon string `json:"rival,omitempty"`
	// TooLarge names the objects that are too large for the proxy, such as "host/shop.example.com". The proxy keeps their previous versions.
	TooLarge []string `json:"tooLarge,omitempty"`

	// Resources shows how full the finite resources of the host are. The values are a few seconds old.
	Resources []Resource `json:"resources,omitempty"`

	Counts     Counts            `json:"counts"`
	LastReload *Reload           `json:"lastReload,omitempty"`
	Reloads    map[string]uint64 `json:"reloads"` // by reason; a reload with two reasons counts under both
	Passes     uint64            `json:"passes"`
	Pushes     uint64            `json:"pushes"`
	Failures   uint64            `json:"failures"` // passes that ended in an error

	Problems     []Problem     `json:"problems"`
	Certificates []Certificate `json:"certificates"`
	// TLSDependencies has the earliest expiry first.
	TLSDependencies []TLSDependency `json:"tlsDependencies,omitempty"`
}

// FailedComponent is one failure of a host feature, such as a metrics port that is in use.
type FailedComponent struct {
	Name  string `json:"name"`
	Error string `json:"error"`
}

// ConfigMap describes the settings that are taken from an ingress-nginx ConfigMap.
type ConfigMap struct {
	Name string `json:"name"`
	// Keys lists the applied keys of the ConfigMap. Settings lists the keys of headgate.yaml that they change.
	Keys     []string `json:"keys,omitempty"`
	Settings []string `json:"settings,omitempty"`
}

// LastKnownGoodState is the state that the proxy loaded from the state log.
type LastKnownGoodState struct {
	Revision uint64    `json:"revision"`
	Pushed   time.Time `json:"pushed,omitzero"` // omitted if unknown
}

func (l *LastKnownGoodState) String() string {
	if l == nil {
		return ""
	}
	if l.Pushed.IsZero() {
		return fmt.Sprintf(", revision %d", l.Revision)
	}
	return fmt.Sprintf(", revision %d of %s", l.Revision, formatTime(l.Pushed))
}

// Source is the state of the daemon's connection to a cluster, or of its manifest folders.
type Source struct {
	Kind   string `json:"kind"`   // "cluster", "manifests" or "standalone"
	Detail string `json:"detail"` // API server or folders
	Synced bool   `json:"synced"` // everything was read at least once
	// Healthy is false while the source cannot be read. The host then keeps serving its last state.
	Healthy bool      `json:"healthy"`
	Since   time.Time `json:"since"` // when Healthy last changed
	Error   string    `json:"error,omitempty"`
	// PreviousKubeconfig is true if someone has replaced the kubeconfig on disk with one that does not work. The daemon still reads the
	// cluster with the previous one, which it has in memory. Healthy is false anyway, because a restart would lose that connection.
	PreviousKubeconfig bool `json:"previousKubeconfig,omitempty"`
	// A host that serves several clusters saves a copy of the objects of the home cluster, which defines the routes. If that cluster is
	// unreachable when the daemon starts, the daemon uses the copy. StoredAt then says when the copy was saved. If the copy cannot be used,
	// StoredCopyError says why.
	StoredAt        time.Time `json:"storedAt,omitzero"`
	StoredCopyError string    `json:"storedCopyError,omitempty"`
	// APIServer is the URL of the API server in use. OtherAPIServers are tried if it fails.
	APIServer       string   `json:"apiServer,omitempty"`
	OtherAPIServers []string `json:"otherApiServers,omitempty"`
	// FailedAPIServer is the URL in the kubeconfig while that server is unusable and another one is in use.
	FailedAPIServer string `json:"failedApiServer,omitempty"`
	// MissingPermissions lists the RBAC permissions that the host needs but lacks, such as "watch services".
	MissingPermissions []string `json:"missingPermissions,omitempty"`
	// FailingWatches names the resources that have had no working watch for 30 s although the API server is ready, each with the cause.
	FailingWatches []string `json:"failingWatches,omitempty"`
	// WaitsFor names the objects and kinds that the API server has not sent yet, and for which the first sync waits.
	WaitsFor []string `json:"waitsFor,omitempty"`
	// Credential is nil if the kubeconfig has no credential with a known expiry.
	Credential *Credential `json:"credential,omitempty"`
	// CARotated is true if the cluster has published a new CA since the kubeconfig came into use.
	CARotated bool `json:"caRotated,omitempty"`
}

// Credential is the token or client certificate with which the daemon reads the cluster.
type Credential struct {
	Kind    string    `json:"kind"` // "token" or "client certificate"
	Expires time.Time `json:"expires"`
	// WarnFrom is 30 days before Expires, or later for a token file that another program renews.
	WarnFrom time.Time `json:"warnFrom"`
}

// CredentialExpiring reports whether the credential for the cluster must be replaced soon. That alone does not make the host degraded.
func (s Status) CredentialExpiring() bool {
	return s.Source.Credential != nil && !s.Time.Before(s.Source.Credential.WarnFrom)
}

// Revision holds the revision that the proxy should have, and the last revision that it has acknowledged.
type Revision struct {
	Desired uint64 `json:"desired"`
	Applied uint64 `json:"applied"`
}

// Proxy is the state of nginx when the daemon last queried it.
type Proxy struct {
	Mode         string   `json:"mode"` // "managed" if the daemon starts nginx, otherwise "external"
	Reachable    bool     `json:"reachable"`
	Error        string   `json:"error,omitempty"` // why nginx does not respond, or was not started
	Restarts     int      `json:"restarts"`        // how often the daemon has restarted a dead nginx
	MasterPID    int      `json:"masterPid"`
	NginxVersion string   `json:"nginxVersion"`
	LuaBuild     string   `json:"luaBuild"`   // identifies the loaded Lua code
	Generation   string   `json:"generation"` // identifies the loaded nginx.conf
	Workers      []Worker `json:"workers"`
	// The shared dict for pushed state, in bytes; 0 when unknown.
	DictCapacityBytes int64 `json:"dictCapacityBytes"`
	DictFreeBytes     int64 `json:"dictFreeBytes"`
	// DroppedLogLines counts the lines that a stalled journal or pipe, or a full disk, has not accepted since nginx started.
	DroppedLogLines uint64 `json:"droppedLogLines,omitempty"`
	// WorkerCrashes counts the workers that have crashed or were killed since nginx started. LastCrashMs is the time since the last one.
	WorkerCrashes uint64 `json:"workerCrashes,omitempty"`
	LastCrashMs   int64  `json:"lastCrashMs,omitempty"`
}

// Worker is one nginx worker process. An idle worker may show an old revision, because it loads updates with its next request.
type Worker struct {
	PID        int      `json:"pid"`
	Generation string   `json:"generation"`
	Revision   uint64   `json:"revision"`
	SeenMs     int64    `json:"seenMs"` // milliseconds since its last report
	Errors     []string `json:"errors,omitempty"`
	// FailingTasks has the last error of each plugin task that fails, by a key such as "plugin crowdsec of policy shop/bans".
	FailingTasks map[string]string `json:"failingTasks,omitempty"`
}

// hungAfter is how long a worker may go without reporting before it counts as hung. A worker that exits is not mistaken for a hung one,
// because the proxy removes it from the list of workers sooner than this.
const hungAfter = 15 * time.Second

// StateLog is the pushed state on disk, from which the proxy starts without the daemon.
type StateLog struct {
	Revision  uint64 `json:"revision"`
	SizeBytes int64  `json:"sizeBytes"`
	Error     string `json:"error,omitempty"` // why it is not written
}

// Health summarizes the active health checks of endpoints. An endpoint that two upstreams check in the same way is counted once.
type Health struct {
	Up      int `json:"up"`
	Down    int `json:"down"`
	Unknown int `json:"unknown"` // no result yet; assumed healthy
	// AllDown lists the upstreams whose endpoints all fail their checks. Those endpoints get traffic anyway.
	AllDown      []string `json:"allDown,omitempty"`
	Running      int      `json:"running"` // checks in progress
	LateMs       int64    `json:"lateMs"`  // how far the checks are behind schedule
	Succeeded    uint64   `json:"succeeded"`
	Failed       uint64   `json:"failed"`
	Inconclusive uint64   `json:"void"` // checks without a conclusive result
	WentDown     uint64   `json:"wentDown"`
	CameUp       uint64   `json:"cameUp"`
}

// LossGuard is the state of the protection against a faulty API server. If many objects vanish at once, the daemon holds their
// deletion back and keeps serving them. LossGuard also reports the age of the served state.
type LossGuard struct {
	HeldDeletion *Held   `json:"held,omitempty"`
	AgeSeconds   float64 `json:"ageSeconds"` // time since the source was last readable; 0 while it is readable
	// MaxAgeSeconds is lossGuard.maxAge, and TooOld reports that the age is above it.
	MaxAgeSeconds float64 `json:"maxAgeSeconds"`
	TooOld        bool    `json:"tooOld"`
	Holds         uint64  `json:"holds"` // deletions held back since the daemon started
}

// Held is a mass deletion that has not been applied yet.
type Held struct {
	Since time.Time `json:"since"`
	Until time.Time `json:"until"` // when the deletion is applied at the latest
	Why   string    `json:"why"`
	// SourceIgnored is true if the objects were already missing when the daemon started. The daemon then applies nothing from the source,
	// and the proxy keeps serving the state log.
	SourceIgnored bool   `json:"withheld"`
	Before        Amount `json:"before"` // the numbers of objects before the deletion
	Now           Amount `json:"now"`    // the numbers of objects that the source lists now
}

// Amount is the number of objects of each kind in the source.
type Amount struct {
	Routes    int `json:"routes"`
	Endpoints int `json:"endpoints"`
	Services  int `json:"services"`
	Secrets   int `json:"secrets"`
	// LoadBalancers is how many of the Services have the type LoadBalancer.
	LoadBalancers int `json:"loadBalancers,omitempty"`
	// GatewayRoutes is the number of Gateway API routes. They are counted only if headgate serves at least one Gateway.
	GatewayRoutes int `json:"gatewayRoutes,omitempty"`
}

func (a Amount) String() string {
	return fmt.Sprintf("%d routes, %d endpoints, %d services, %d secrets", a.Routes+a.GatewayRoutes, a.Endpoints, a.Services, a.Secrets)
}

// Counts holds the numbers of served objects.
type Counts struct {
	Hostnames    int `json:"hosts"`
	Routes       int `json:"routes"`
	Upstreams    int `json:"upstreams"`
	Endpoints    int `json:"peers"`
	Certificates int `json:"certificates"`
	Gateways     int `json:"gateways,omitempty"`
	// UnprogrammedGateways is how many of the Gateways have no address or no valid listener.
	UnprogrammedGateways int `json:"unprogrammedGateways,omitempty"`
}

// Reload is one reload of nginx.
type Reload struct {
	Time    time.Time `json:"time"`
	Reasons []string  `json:"reasons"`
	Error   string    `json:"error,omitempty"`
}

// Problem is a mistake in one Kubernetes object.
type Problem struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	Origin    string `json:"origin,omitempty"` // "shop.yaml:12" for manifests
	Field     string `json:"field,omitempty"`
	Reason    string `json:"reason"`
	Message   string `json:"message"`
	Warning   bool   `json:"warning"` // served anyway
	// Secret is "namespace/name" of the Secret whose certificate is at fault, if that is known.
	Secret string `json:"secret,omitempty"`
}

func (p Problem) Object() string {
	name := p.Name
	if p.Namespace != "" {
		name = p.Namespace + "/" + name
	}
	if name == "" { // an unreadable manifest, of which only the position is known
		return p.Origin
	}
	name = p.Kind + " " + name
	if p.Origin != "" {
		name += " (" + p.Origin + ")"
	}
	return name
}

func (p Problem) ID() string {
	return strings.Join([]string{p.Kind, p.Namespace, p.Name, p.Field, p.Reason}, "/")
}

func (p Problem) Severity() health.Severity {
	if p.Warning {
		return health.Warning
	}
	return health.Critical
}

func (p Problem) Place() string {
	if p.Field == "" || problem.StartsWithField(p.Message, p.Field) {
		return p.Object()
	}
	return p.Object() + " " + p.Field
}

func (p Problem) Line() string {
	severity := "error"
	if p.Warning {
		severity = "warning"
	}
	return OneLine(fmt.Sprintf("%s %s: %s: %s", severity, p.Place(), p.Reason, p.Message))
}

// Certificate is a TLS certificate that the host serves.
type Certificate struct {
	ID       string    `json:"id"` // namespace/name of the Secret
	NotAfter time.Time `json:"notAfter"`
	// NotBefore is omitted for the default certificate that headgate generates.
	NotBefore time.Time `json:"notBefore,omitzero"`
}

// ExpiresSoon judges a certificate's validity period by the same rule as the alert HeadgateCertificateExpiresSoon. It is true in the last
// 15 days of a 90-day certificate, by which time the renewal must have been failing for two weeks.
func ExpiresSoon(notBefore, notAfter, now time.Time) bool {
	return notAfter.Sub(now) < ExpiryNotice(notAfter.Sub(notBefore))
}

func (c Certificate) ExpiresSoon(now time.Time) bool {
	return ExpiresSoon(c.NotBefore, c.NotAfter, now)
}

// OneLine removes line breaks and control characters from a text, and truncates it. The result is safe for a terminal, and for
// sd_notify, where a line feed would start a new variable. JSON output keeps the full text.
func OneLine(text string) string {
	const maxBytes = 400
	text = textfile.OneLine(text)
	if len(text) > maxBytes {
		return textfile.Shorten(text, maxBytes) + " (all of it: -o json)"
	}
	return text
}

func orUnknown(s string) string {
	if s == "" {
		return "unknown"
	}
	return s
}

func firstOrEmpty(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return list[0]
}

func roundedDuration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second)).Round(time.Second)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

func (s Status) Normalized() Status {
	s.Conditions = append(health.List{}, s.AllConditions()...)
	s.State = s.Conditions.State()
	if s.Reloads == nil {
		s.Reloads = map[string]uint64{}
	}
	if s.Problems == nil {
		s.Problems = []Problem{}
	}
	if s.Proxy.Workers == nil {
		s.Proxy.Workers = []Worker{}
	}
	s.Certificates = append([]Certificate{}, s.Certificates...) // a copy, so that the caller's list keeps its order
	slices.SortStableFunc(s.Certificates, func(a, b Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return s
}
