// Package admin is the daemon's admin socket with its client, the Status that it serves, and the Prometheus metrics that are derived from
// that. It decides nothing; daemon fills in the Status and runs the servers.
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

// Status describes the host at one time. `headgate status -o json` prints it, so fields are only ever added.
type Status struct {
	Version string    `json:"version"`
	PID     int       `json:"pid"`
	Started time.Time `json:"started"`
	Time    time.Time `json:"time"` // when this was put together
	// BinaryVersion is that of the command that asked, which adds it.
	BinaryVersion string `json:"binaryVersion,omitempty"`

	// State sums up the conditions: "ok", "needs attention", "drained" or "degraded". Normal sets it.
	State health.State `json:"state,omitempty"`
	// Conditions is complete after Normal. Before that, it holds only what components and other processes have reported.
	// Code should read AllConditions, which is right in both cases.
	Conditions health.List `json:"conditions"`
	// Grade is the health of the host, by which the group places its addresses.
	Grade grade.Assessment `json:"grade,omitzero"`
	// FailedRequests says why requests have failed in the last five minutes, on any host of the group.
	FailedRequests []failure.Summary `json:"failedRequests,omitempty"`
	// IgnoredIngresses describes a few Ingresses that no controller seems to serve, such as those without a class.
	IgnoredIngresses []string `json:"ignoredIngresses,omitempty"`

	Source   Source   `json:"source"`
	Revision Revision `json:"revision"`
	Proxy    Proxy    `json:"proxy"`
	StateLog StateLog `json:"stateLog"`
	// Each is left out if the process neither runs nor is needed.
	VIPProcess    *Process `json:"vipProcess,omitempty"`
	StreamProcess *Process `json:"streamProcess,omitempty"`
	// Pending says what keeps the newest state from being in force. Only the answers of Await have it.
	Pending []string `json:"pending,omitempty"`

	Health    Health        `json:"health"`
	LossGuard LossGuard     `json:"lossGuard"`
	Reach     reach.Summary `json:"reach,omitzero"`
	ConfigMap *ConfigMap    `json:"configMap,omitempty"`
	Tracing   Tracing       `json:"tracing,omitzero"`
	Group     Group         `json:"group,omitzero"`
	// Clusters is empty unless the configuration lists several.
	Clusters []Cluster `json:"clusters,omitempty"`

	// LastKnownGood reports that what is served comes from the state log alone: no source has been
	// complete since the start.
	LastKnownGood bool `json:"lastKnownGood"`
	// LastKnownGoodState says which state that is.
	LastKnownGoodState *LastKnownGoodState `json:"lastKnownGoodState,omitempty"`
	// Ready reports that the proxy was seen to serve a complete desired state.
	Ready bool `json:"ready"`
	// Error is what the last pass could not do; "" when it did everything. It is retried.
	Error string `json:"error,omitempty"`
	// Forwarding says why TCP and UDP services do not reach the kernel.
	Forwarding string `json:"forwarding,omitempty"`
	// RefusedConfig says why the configuration file on disk is invalid. The host uses the last accepted configuration instead.
	RefusedConfig string `json:"refusedConfig,omitempty"`
	// PendingRestart lists the changed keys of the configuration that wait for a restart. Each entry names the command for one unit.
	PendingRestart []string `json:"pendingRestart,omitempty"`
	// RefusedIncludes says which files of proxy.includeDir are refused, and why. Their last accepted versions stay in force.
	RefusedIncludes []string `json:"refusedIncludes,omitempty"`
	// MissingIncludes lists the files of proxy.includeDir that should be in force, but of which nginx accepts no version.
	MissingIncludes []string `json:"missingIncludes,omitempty"`
	// FailedComponents lists the host features that cannot start. The daemon keeps serving, and retries them.
	FailedComponents []FailedComponent `json:"failedComponents,omitempty"`
	// ACME says what is wrong with this host's part in ordering certificates.
	ACME []string `json:"acme,omitempty"`
	// Rival names another daemon that pushes to the same proxy; "" when there is none.
	Rival string `json:"rival,omitempty"`
	// TooLarge are the pointers of objects that are too large for the proxy. It keeps their previous versions.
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
}

// FailedComponent is one failure of a host feature, such as a metrics port that is in use.
type FailedComponent struct {
	Name  string `json:"name"`
	Error string `json:"error"`
}

// ConfigMap is what the ConfigMap of ingress-nginx contributes to the configuration.
type ConfigMap struct {
	Name string `json:"name"`
	// Keys are those of its keys that are in force; Settings are the keys of headgate.yaml that they change.
	Keys     []string `json:"keys,omitempty"`
	Settings []string `json:"settings,omitempty"`
}

// LastKnownGoodState is the state that the proxy loaded from the state log.
type LastKnownGoodState struct {
	Revision uint64    `json:"revision"`
	Pushed   time.Time `json:"pushed,omitzero"` // when it was pushed; left out where that is not known
}

// String returns the revision and its time, to follow a sentence.
func (l *LastKnownGoodState) String() string {
	if l == nil {
		return ""
	}
	if l.Pushed.IsZero() {
		return fmt.Sprintf(", revision %d", l.Revision)
	}
	return fmt.Sprintf(", revision %d of %s", l.Revision, stamp(l.Pushed))
}

// Source is where the objects come from.
type Source struct {
	Kind   string `json:"kind"`   // "cluster", "manifests" or "standalone"
	Detail string `json:"detail"` // API server or folders
	Synced bool   `json:"synced"` // everything was read at least once
	// Healthy is false while the source cannot be read; what is served stays.
	Healthy bool      `json:"healthy"`
	Since   time.Time `json:"since"` // when Healthy last changed
	Error   string    `json:"error,omitempty"`
	// PreviousKubeconfig is true while the kubeconfig on disk is not in use, and the previous one still reads the cluster without a fault.
	// Healthy is false then, because the next restart would lose that connection.
	PreviousKubeconfig bool `json:"previousKubeconfig,omitempty"`
	// StoredAt is the time of the stored copy that stands in for a home cluster that has not been read since the daemon started.
	// StoredCopyError says why no such copy can be used. Both are missing unless several clusters are configured.
	StoredAt        time.Time `json:"storedAt,omitzero"`
	StoredCopyError string    `json:"storedCopyError,omitempty"`
	// APIServer is the URL of the API server in use. OtherAPIServers are tried if it fails.
	APIServer       string   `json:"apiServer,omitempty"`
	OtherAPIServers []string `json:"otherApiServers,omitempty"`
	// MissingPermissions are those that the host uses and its roles do not grant, such as "watch services".
	MissingPermissions []string `json:"missingPermissions,omitempty"`
	// Credential is missing if the kubeconfig has no credential with a known expiry.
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

// Revision compares what is wanted with what the proxy acknowledged.
type Revision struct {
	Desired uint64 `json:"desired"`
	Applied uint64 `json:"applied"`
}

// Proxy is what the proxy reported when it was last asked.
type Proxy struct {
	Mode         string   `json:"mode"` // "managed" or "external"
	Reachable    bool     `json:"reachable"`
	Error        string   `json:"error,omitempty"` // why it does not answer, or why it was not started
	Restarts     int      `json:"restarts"`        // of a managed proxy that had died
	MasterPID    int      `json:"masterPid"`
	NginxVersion string   `json:"nginxVersion"`
	LuaBuild     string   `json:"luaBuild"`
	Generation   string   `json:"generation"`
	Workers      []Worker `json:"workers"`
	// The shared dict for pushed state, in bytes; 0 when unknown.
	DictCapacityBytes int64 `json:"dictCapacityBytes"`
	DictFreeBytes     int64 `json:"dictFreeBytes"`
	// DroppedLogLines counts the lines that a stalled journal or pipe has not accepted since nginx started.
	DroppedLogLines uint64 `json:"droppedLogLines,omitempty"`
	// WorkerCrashes counts the workers that have crashed or were killed since nginx started. LastCrashMs is the time since the last one.
	WorkerCrashes uint64 `json:"workerCrashes,omitempty"`
	LastCrashMs   int64  `json:"lastCrashMs,omitempty"`
}

// Worker is one nginx worker. An idle one catches up with its next request.
type Worker struct {
	PID        int      `json:"pid"`
	Generation string   `json:"generation"`
	Revision   uint64   `json:"revision"`
	SeenMs     int64    `json:"seenMs"` // milliseconds since its last report
	Errors     []string `json:"errors,omitempty"`
	// FailingTasks has the last error of each plugin task that fails, by a key such as "plugin crowdsec of policy shop/bans".
	FailingTasks map[string]string `json:"failingTasks,omitempty"`
}

// hungAfter is above the age at which the proxy drops the report of a worker that is leaving.
const hungAfter = 15 * time.Second

// StateLog is the pushed state on disk, from which the proxy starts without the daemon.
type StateLog struct {
	Revision  uint64 `json:"revision"`
	SizeBytes int64  `json:"sizeBytes"`
	Error     string `json:"error,omitempty"` // why it is not written
}

// Health is what the active health checks found. A peer that two upstreams check in the same way counts once.
type Health struct {
	Up      int `json:"up"`
	Down    int `json:"down"`
	Unknown int `json:"unknown"` // no result yet; assumed healthy
	// AllDown are upstreams whose peers are all down: they are used anyway.
	AllDown   []string `json:"allDown,omitempty"`
	Running   int      `json:"running"` // checks at this moment
	LateMs    int64    `json:"lateMs"`  // how far the checks are behind
	Succeeded uint64   `json:"succeeded"`
	Failed    uint64   `json:"failed"`
	Void      uint64   `json:"void"` // inconclusive
	WentDown  uint64   `json:"wentDown"`
	CameUp    uint64   `json:"cameUp"`
}

// LossGuard describes a mass deletion that is held back, and the age of the served state.
type LossGuard struct {
	// Held is null if nothing is held back.
	Held       *Held   `json:"held,omitempty"`
	AgeSeconds float64 `json:"ageSeconds"` // of the last good reading of the source; 0 while it is current
	// MaxAgeSeconds is lossGuard.maxAge, and TooOld reports that the age is above it.
	MaxAgeSeconds float64 `json:"maxAgeSeconds"`
	TooOld        bool    `json:"tooOld"`
	Holds         uint64  `json:"holds"` // since the start
}

// Held is a mass deletion that has not been applied yet.
type Held struct {
	Since time.Time `json:"since"`
	Until time.Time `json:"until"` // at the latest
	Why   string    `json:"why"`
	// Withheld reports that only the state log has been served since the start, and nothing of this source.
	Withheld bool   `json:"withheld"`
	Before   Amount `json:"before"`
	Now      Amount `json:"now"`
}

// Amount counts objects.
type Amount struct {
	Routes    int `json:"routes"`
	Endpoints int `json:"endpoints"`
	Services  int `json:"services"`
	Secrets   int `json:"secrets"`
	// LoadBalancers are those of Services that have this type.
	LoadBalancers int `json:"loadBalancers,omitempty"`
	// GatewayRoutes are the routes of Gateway API, while a Gateway is ours.
	GatewayRoutes int `json:"gatewayRoutes,omitempty"`
}

// String lists the counts.
func (a Amount) String() string {
	return fmt.Sprintf("%d routes, %d endpoints, %d services, %d secrets", a.Routes+a.GatewayRoutes, a.Endpoints, a.Services, a.Secrets)
}

// Counts are the sizes of what is served.
type Counts struct {
	Hosts        int `json:"hosts"`
	Routes       int `json:"routes"`
	Upstreams    int `json:"upstreams"`
	Peers        int `json:"peers"`
	Certificates int `json:"certificates"`
	// Of the Gateways, UnprogrammedGateways lack their address or any valid listener.
	Gateways             int `json:"gateways,omitempty"`
	UnprogrammedGateways int `json:"unprogrammedGateways,omitempty"`
}

// Reload is one reload of nginx.
type Reload struct {
	Time    time.Time `json:"time"`
	Reasons []string  `json:"reasons"`
	Error   string    `json:"error,omitempty"`
}

// Problem is something wrong with one object; it costs that object only.
type Problem struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	Origin    string `json:"origin,omitempty"` // "shop.yaml:12" for manifests
	Field     string `json:"field,omitempty"`
	Reason    string `json:"reason"`
	Message   string `json:"message"`
	Warning   bool   `json:"warning"` // served anyway
}

// Object names what the problem is about, for people.
func (p Problem) Object() string {
	name := p.Name
	if p.Namespace != "" {
		name = p.Namespace + "/" + name
	}
	if name == "" {
		return p.Origin
	}
	name = p.Kind + " " + name
	if p.Origin != "" {
		name += " (" + p.Origin + ")"
	}
	return name
}

// Certificate is one that is served.
type Certificate struct {
	ID       string    `json:"id"` // namespace/name of the Secret
	NotAfter time.Time `json:"notAfter"`
	// NotBefore is left out for the generated certificate.
	NotBefore time.Time `json:"notBefore,omitzero"`
}

// ExpiresSoon reports whether a certificate is in the last sixth of its lifetime, and has at most 30 days left. Automatic renewal
// starts after two thirds of the lifetime, so it has failed for a while by then. The alert HeadgateCertificateExpiresSoon
// has the same rule.
func (c Certificate) ExpiresSoon(now time.Time) bool {
	return c.NotAfter.Sub(now) < min(c.NotAfter.Sub(c.NotBefore)/6, 30*24*time.Hour)
}

// OneLine makes a text fit one line of a terminal or of sd_notify, where a line feed would begin another assignment. The JSON has the whole
// text.
func OneLine(text string) string {
	const most = 400
	text = textfile.Printable(strings.ReplaceAll(text, "\n", "; "), ' ')
	if runes := []rune(text); len(runes) > most {
		return string(runes[:most]) + "… (all of it: -o json)"
	}
	return text
}

func orUnknown(s string) string {
	if s == "" {
		return "unknown"
	}
	return s
}

func first(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return list[0]
}

func seconds(s float64) time.Duration {
	return time.Duration(s * float64(time.Second)).Round(time.Second)
}

func stamp(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// Normal completes the conditions, replaces nil lists and maps by empty ones, and sorts the certificates by expiry.
func (s Status) Normal() Status {
	s.Conditions = append(health.List{}, s.AllConditions()...)
	s.State = s.Conditions.State()
	if s.Reloads == nil {
		s.Reloads = map[string]uint64{}
	}
	if s.Problems == nil {
		s.Problems = []Problem{}
	}
	if s.Certificates == nil {
		s.Certificates = []Certificate{}
	}
	if s.Proxy.Workers == nil {
		s.Proxy.Workers = []Worker{}
	}
	s.Certificates = slices.SortedStableFunc(slices.Values(s.Certificates), func(a, b Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return s
}

// Line gives the problem on one line: severity, object, field, reason, message.
func (p Problem) Line() string {
	where := p.Object()
	if p.Field != "" && !problem.Names(p.Message, p.Field) {
		where += " " + p.Field
	}
	severity := "problem"
	if p.Warning {
		severity = "warning"
	}
	return OneLine(fmt.Sprintf("%s %s: %s: %s", severity, where, p.Reason, p.Message))
}
