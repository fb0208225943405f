// Package kubewatch keeps an immutable snapshot of a Kubernetes cluster up to date, using informers that store trimmed copies of the
// objects. It never writes to the cluster. The daemon runs a Source, and calls Snapshot whenever Changed fires.
//
// A session is one client with its informers. Snapshots come from the current session. If the kubeconfig is replaced, or if the API
// server fails and another one works, the Source starts a candidate session. The candidate becomes current once it has listed
// everything.
//
// No failure here stops the daemon. Without an API server or a valid kubeconfig, the Source keeps its last snapshot, retries, and
// reports the problem in Health and the log. An optional kind that is forbidden or not installed is listed in Snapshot.Unread. If
// listing all Secrets is forbidden, Secrets are read in the namespaces that allow it.
package kubewatch

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/client-go/kubernetes"

	"headgate/gateway/snapshot"
	"headgate/internal/wakeup"
	"headgate/sync/source/folderwatch"
)

// Config says what to watch.
type Config struct {
	// Kubeconfig is the path of the kubeconfig file. It and the certificate files it names are watched.
	Kubeconfig string
	// Namespaces limits the watches to these namespaces. Empty means all.
	Namespaces []string
	// Features selects the optional kinds that are read besides the required ones.
	Features []snapshot.Feature
	// EndpointsOnly reduces the required kinds to Services and EndpointSlices, for an additional cluster that only supplies backends.
	EndpointsOnly bool
	// Controllers are the controller names of headgate's GatewayClasses. With the feature GatewayClasses, the other Gateway API kinds are
	// watched as soon as such a class exists.
	Controllers []string
	Adoption    Adoption
	// GatewayDir is the folder in which Gateway API objects are saved across restarts, or "" to save none.
	GatewayDir string
	// ServersFile holds the API servers that were learned before a restart; "" means none. It is written only if SaveServers is set.
	ServersFile string
	SaveServers bool
	// StatusChanged, if set, is called when the status of a Gateway API object changes (see Observed). It must not block or call the Source.
	StatusChanged func(kind string, key snapshot.Key)
	// Recheck is how often an optional kind that is forbidden or not installed is tried again, and likewise a namespace whose Secrets
	// are forbidden; 0 means 15 s.
	Recheck time.Duration
	// Secrets are read even if they are outside Namespaces, as the default certificate may be. If Namespaces is empty, they are covered
	// by the list of all Secrets of the type kubernetes.io/tls.
	Secrets []snapshot.Key
	// MetalLBNamespace is the namespace whose Secrets may hold the passwords of MetalLB's BGPPeers.
	MetalLBNamespace string
	// ConfigMaps are always read, by name. Until one is read or found missing, snapshots hold a placeholder for it.
	ConfigMaps []snapshot.Key
	// Lease is the leader-election Lease of the headgate hosts, from which Snapshot.Classless is read. The zero value disables that.
	Lease snapshot.Key
	// Writes are the permissions that users of Client need. They are checked periodically, together with the permissions to watch.
	Writes []Permission
	// Version is used in the User-Agent "headgate/VERSION". "" means "dev".
	Version string
	// Logger receives changes in the state of the connection. It may be nil.
	Logger *slog.Logger
}

// Source provides snapshots of a cluster. It is safe for concurrent use.
type Source struct {
	config    Config
	log       *slog.Logger
	changed   chan struct{} // has capacity 1, so that several changes merge into one signal
	memo      *memo         // owned by Run
	callbacks *callbacks
	store     *store
	servers   *knownServers
	token     fingerprint             // the tokenFile's content when the last session began; owned by Run
	current   atomic.Pointer[session] // nil until the first session has synced

	otherCluster fingerprint                 // a kubeconfig that was rejected for naming another cluster; owned by Run
	confirmed    atomic.Pointer[fingerprint] // see ConfirmKubeconfig

	// searchMetUnknownCA is true if the last failover found no working API server, and at least one had an unknown CA.
	searchMetUnknownCA atomic.Bool

	vet func(path, server string) error // see SetKubeconfigValidator; may be nil

	serverFailed chan struct{} // capacity 1: a session has failed a health check
	redirected   chan struct{} // capacity 1: UseKubeconfig or ConfirmKubeconfig was called

	mu               sync.Mutex // guards the fields below
	path             string     // the kubeconfig to use; Run copies it to config
	candidate        *session
	swapped          time.Time      // when the current session took over
	renewing         bool           // candidate has the same credentials as the current session
	sure             bool           // candidate was started by Relist, not by a fault
	wanted           []snapshot.Key // the Secrets that were passed to Want
	wantedConfigMaps []snapshot.Key
	controllers      []string
	adoption         Adoption
	trouble          string    // why the kubeconfig cannot be used, "" if it can
	since            time.Time // when the kubeconfig on disk was last replaced, damaged or repaired
}

// New validates the configuration and returns a Source. It does not connect until Run is called.
func New(config Config) (*Source, error) {
	if config.Kubeconfig == "" {
		return nil, errors.New("no kubeconfig is named")
	}
	absolute, err := filepath.Abs(config.Kubeconfig)
	if err != nil {
		return nil, err
	}
	config.Kubeconfig = absolute
	if config.Version == "" {
		config.Version = "dev"
	}
	config.Recheck = cmp.Or(config.Recheck, defaultRecheck)
	config.Namespaces = slices.Compact(slices.Sorted(slices.Values(config.Namespaces)))
	s := &Source{config: config, log: config.Logger, changed: make(chan struct{}, 1), memo: newMemo(), since: time.Now()}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.controllers = config.Controllers
	s.adoption = config.Adoption
	s.store = &store{dir: config.GatewayDir, namespaces: config.Namespaces, log: s.log}
	s.servers = loadServers(config, s.log)
	s.serverFailed = make(chan struct{}, 1)
	s.path = absolute
	s.redirected = make(chan struct{}, 1)
	s.callbacks = &callbacks{changed: s.signalFrom}
	return s, nil
}

// Changed returns a channel that receives a value when the snapshot may have changed.
func (s *Source) Changed() <-chan struct{} { return s.changed }

// Snapshot returns the known objects of the cluster, and whether every required kind has been listed. Once true, that stays true. The
// snapshot is never nil, and an unchanged cluster gives the same pointer.
func (s *Source) Snapshot() (*snapshot.Snapshot, bool) {
	if current := s.current.Load(); current != nil {
		return current.tables.snapshot(), true
	}
	return &snapshot.Snapshot{}, false
}

// Client returns the current session's client, or nil before the snapshot is complete. Do not keep it, because sessions get replaced.
func (s *Source) Client() kubernetes.Interface {
	if current := s.current.Load(); current != nil {
		return current.client
	}
	return nil
}

// APIServers returns the sorted IP addresses of the API server, from the kubeconfig, from DNS and from actual connections. They must
// never be used as backends. Changed fires when they change.
func (s *Source) APIServers() []netip.Addr {
	var all []netip.Addr
	for _, one := range s.sessions() {
		all = append(all, one.addresses.list()...)
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// Health is the state of the connection to the API server.
type Health struct {
	// Healthy is true while the API server says that it is ready and accepts our credentials.
	Healthy bool
	// Since is when Healthy last changed. While Healthy is true, a later change of the kubeconfig on disk also counts.
	Since time.Time
	// LastError is the error of the latest health check, or "" if it succeeded.
	LastError string
	// LastContact is the time of the API server's last response, or zero if there has been none.
	LastContact time.Time
	// Forbidden has a message for each denied list or watch of a required kind, with the RBAC rule to add.
	Forbidden []string
	// MissingPermissions are in use, but were not granted at the last review. Open watches still work without them.
	MissingPermissions []string
	// Synced is true once Snapshot is complete.
	Synced bool
	// Troubled is the time of the connection's last fault, and Trouble describes it: a failed request, a broken watch, an error status, a
	// repeated list, or new credentials. Objects that vanish soon afterwards may not really be gone.
	Troubled time.Time
	Trouble  string
	// Listed is when the current session began listing objects, or zero if there is no current session.
	Listed time.Time
	// Kubeconfig explains why the kubeconfig on disk is unusable or not in use yet. It is "" if the file is in use.
	Kubeconfig string
	// Server is the URL of the API server in use, and OtherServers are those that can replace it.
	Server       string
	OtherServers []string
	// Credential is the token or client certificate in use.
	Credential Credential
	// UnknownCA is true while no trusted CA has signed the certificate of the API server, as after a rebuild of the cluster.
	UnknownCA bool
	// CARotated is true if the cluster has published a new CA since the kubeconfig came into use.
	CARotated bool
}

// Health reports on the current session or, until there is one, on the candidate.
func (s *Source) Health() Health {
	current := s.current.Load()
	s.mu.Lock()
	trouble := s.trouble
	candidate := s.candidate
	renewing := s.renewing
	since := s.since
	s.mu.Unlock()
	var h Health
	switch {
	case current != nil:
		h = s.healthOf(current)
		h.Synced = true
		h.Listed = current.began
		if h.Healthy && since.After(h.Since) {
			h.Since = since
		}
		if candidate != nil && !renewing && trouble == "" && !candidate.takesOverAsPlanned(current) {
			trouble = "the new kubeconfig is being tried; the previous connection stays until it works"
			if tried := candidate.health.condition(); tried.LastError != "" {
				trouble += ": " + tried.LastError
			}
		}
	case candidate != nil:
		h = s.healthOf(candidate)
	default:
		h = Health{Since: since, LastError: trouble}
	}
	h.Kubeconfig = trouble
	h.UnknownCA = !h.Healthy && (h.UnknownCA || s.searchMetUnknownCA.Load())
	h.Troubled, h.Trouble = s.callbacks.last()
	return h
}

func (s *Source) healthOf(one *session) Health {
	h := one.health.condition()
	h.Server = one.cluster.Host
	h.CARotated = s.servers.predatesRotation(one.kubeconfig)
	h.Credential = *one.credential.Load()
	if one.server.IsValid() {
		h.OtherServers = []string{one.host}
	}
	for _, server := range s.servers.others(one.kubeconfig.config) {
		if server != one.server {
			h.OtherServers = append(h.OtherServers, "https://"+server.String())
		}
	}
	return h
}

// Relist lists all objects again in a new session, to confirm that vanished objects were really deleted. It does nothing until the
// first session has synced.
func (s *Source) Relist() {
	if current := s.current.Load(); current != nil {
		current.ask(relist)
	}
}

// sessions returns the current session and the candidate, in that order, omitting any that does not exist.
func (s *Source) sessions() []*session {
	s.mu.Lock()
	candidate := s.candidate
	s.mu.Unlock()
	var list []*session
	if current := s.current.Load(); current != nil {
		list = append(list, current)
	}
	if candidate != nil {
		list = append(list, candidate)
	}
	return list
}

// Run watches until ctx ends, and returns nil then. It must run at most once.
func (s *Source) Run(ctx context.Context) error {
	credentials := folderwatch.Start(folderwatch.Config{Quiet: quiet, MaxWait: settleTimeout, Logger: s.log})
	defer credentials.Close()
	rescan := time.NewTicker(rescanInterval)
	defer rescan.Stop()
	defer s.stopAll()
	var background sync.WaitGroup
	defer background.Wait()
	background.Go(func() { s.store.run(ctx, s.current.Load) })
	moves := make(chan move)
	background.Go(func() { s.searchServers(ctx, moves) })
	// lastTried identifies the kubeconfig of the newest session. Clearing it forces a new session.
	var used fingerprint
	for {
		if changed := s.followPath(); changed {
			used = fingerprint{}
		}
		used = s.adopt(ctx, credentials, used)
		select {
		case <-ctx.Done():
			return nil
		case <-rescan.C:
		case <-s.redirected:
		case <-credentials.Changed():
			if !credentials.Settle(ctx) {
				return nil
			}
		case <-s.candidateSynced():
			if s.refuseOtherCluster(ctx) {
				used = s.current.Load().kubeconfig.identity
			} else {
				s.swap()
			}
		case m := <-moves:
			s.failOver(ctx, m)
		case why := <-s.renewal():
			used = fingerprint{}
			if why == rewind {
				s.memo = newMemo()
			}
			s.mu.Lock()
			s.sure = why == relist
			s.mu.Unlock()
		}
	}
}

// connectIfChanged reads the kubeconfig, and starts a candidate session if it differs from lastTried, or if a rejected token has been
// renewed. It returns the new value for lastTried.
func (s *Source) adopt(ctx context.Context, credentials *folderwatch.Watch, used fingerprint) fingerprint {
	loaded, err := loadKubeconfig(s.config)
	if credentials.Follow(loaded.files) {
		// Read again, because a change before the file watch was added caused no event.
		loaded, err = loadKubeconfig(s.config)
	}
	if err == nil && s.vet != nil {
		err = s.vet(loaded.path, loaded.config.Host)
	}
	if err != nil {
		s.note(err.Error())
		return used
	}
	loaded, refusal := s.usable(loaded)
	s.note(refusal)
	// A new session with the same kubeconfig stays on the API server in use. A changed kubeconfig starts with the server that it names.
	var server netip.AddrPort
	for _, one := range s.sessions() {
		if one.kubeconfig.identity == loaded.identity {
			server = one.server
			one.credential.Store(new(credentialOf(loaded.config))) // a token file may have been renewed
		}
	}
	if loaded.identity == used && (loaded.token == s.token || !s.refused()) {
		return used
	}
	s.token = loaded.token
	if used != (fingerprint{}) {
		s.log.Info("the kubeconfig changed: trying it", "apiServer", loaded.config.Host)
	}
	if err := s.connect(ctx, loaded, server); err != nil {
		s.note(err.Error())
		return used
	}
	return loaded.identity
}

// connect starts a candidate session, in place of the previous candidate. The zero server means the one in the kubeconfig.
func (s *Source) connect(ctx context.Context, kubeconfig loaded, server netip.AddrPort) error {
	fresh, err := newSession(s.config, s.servers.withAuthorities(kubeconfig), server, s.memo, s.log, s.callbacks)
	if err != nil {
		return err
	}
	fresh.health.failed = func() { wakeup.Send(s.serverFailed) }
	fresh.learn = func(ctx context.Context) {
		fresh.running.Go(func() { s.followAuthorities(ctx, fresh) })
		s.servers.learn(ctx, fresh, s.config.Recheck)
	}
	current := s.current.Load()
	if current != nil {
		for _, secret := range current.tables.snapshot().Secrets {
			fresh.previousSecrets = append(fresh.previousSecrets, namespaceScope(secret.Key))
		}
		fresh.previousSecrets = slices.Clone(slices.Compact(fresh.previousSecrets))
	}
	s.mu.Lock()
	old := s.candidate
	s.candidate = fresh
	s.renewing = current != nil && current.kubeconfig.identity == kubeconfig.identity
	if !s.renewing && (old == nil || old.kubeconfig.identity != kubeconfig.identity) {
		s.since = time.Now()
	}
	fresh.tables.setControllers(s.controllers)
	fresh.tables.setAdoption(s.adoption)
	s.sure = s.sure && s.renewing
	fresh.configMaps.want(s.wantedConfigMaps) //nolint:contextcheck // as below
	fresh.named.want(s.wanted)                //nolint:contextcheck // its watches live as long as its session
	s.mu.Unlock()
	if old != nil {
		old.stop()
	}
	if fresh.tables.usesGateways(s.before(fresh, func(kind string) bool { return kind == gatewayClassKind }).lists) {
		fresh.demandGateways()
	}
	fresh.start(ctx)
	return nil
}

// previousState returns the objects that are already known about a candidate's cluster, at least for the wanted kinds. They come from
// the current session, or else from disk.
func (s *Source) before(fresh *session, wanted func(kind string) bool) knowledge {
	if old := s.current.Load(); old != nil && old.host == fresh.host {
		return old.tables.knowledge()
	}
	return s.store.load(fresh.host, wanted)
}

// credentialsRejected reports whether the API server responds to any session with 401.
func (s *Source) refused() bool {
	return slices.ContainsFunc(s.sessions(), func(one *session) bool { return one.health.isRefused() })
}

// setKubeconfigError records why the kubeconfig cannot be used, or "" if it can, and logs each change.
func (s *Source) note(trouble string) {
	s.mu.Lock()
	before := s.trouble
	s.trouble = trouble
	if (before == "") != (trouble == "") {
		s.since = time.Now()
	}
	s.mu.Unlock()
	if before == trouble {
		return
	}
	s.callbacks.mark("the kubeconfig changed")
	switch {
	case trouble == "":
		s.log.Info("the kubeconfig can be used")
	case s.current.Load() != nil:
		s.log.Warn("the kubeconfig cannot be used: the previous connection stays", "err", trouble)
	default:
		s.log.Warn("the kubeconfig cannot be used: waiting for it to change", "err", trouble)
	}
}

// candidateSynced returns a channel that is closed when the candidate has synced. Without a candidate it returns nil, which never fires.
func (s *Source) candidateSynced() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.candidate == nil {
		return nil
	}
	return s.candidate.synced
}

// renewalRequests returns the channel on which the current session asks to be replaced. Until there is a current session, it returns
// the candidate's channel, or nil.
func (s *Source) renewal() <-chan renewal {
	if current := s.current.Load(); current != nil {
		return current.renew
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.candidate == nil {
		return nil
	}
	return s.candidate.renew
}

// promoteCandidate makes the synced candidate the current session, and stops the old one. The candidate inherits the last known
// objects of any kinds that it cannot read.
func (s *Source) swap() {
	s.mu.Lock()
	fresh := s.candidate
	sure := s.sure
	s.candidate = nil
	s.sure = false
	s.mu.Unlock()
	if !sure && s.current.Load() != nil {
		s.callbacks.mark("everything was read over a new connection")
	}
	if old := s.current.Load(); old != nil && old.host == fresh.host {
		fresh.configMaps.inherit(old.tables.snapshot())
	}
	before := s.before(fresh, func(kind string) bool { return fresh.tables.cause(kind) != "" })
	if fresh.tables.usesGateways(before.lists) {
		fresh.demandGateways()
	}
	fresh.tables.inherit(before)
	s.mu.Lock()
	fresh.tables.setControllers(s.controllers) // Catch up with any SetControllers call since s.candidate was cleared above.
	fresh.tables.setAdoption(s.adoption)
	old := s.current.Swap(fresh)
	s.swapped = time.Now()
	s.mu.Unlock()
	close(fresh.inUse)
	s.searchMetUnknownCA.Store(false)
	fresh.noticeClasses()
	if s.config.StatusChanged != nil {
		fresh.tables.reportStatuses(s.config.StatusChanged)
	}
	s.log.Info("the cluster is read completely", "apiServer", fresh.cluster.Host, "objects", fresh.tables.size())
	if old != nil {
		old.stop()
		s.memo.keep(fresh.tables.has)
	}
	s.signal()
}

// onSessionChange is called when any session's data changes. A candidate's changes matter only for the addresses of its API server,
// but an extra signal does no harm.
func (s *Source) signalFrom() {
	if s.current.Load() != nil {
		s.signal()
	}
}

func (s *Source) signal() { wakeup.Send(s.changed) }

func (s *Source) stopAll() {
	for _, one := range s.sessions() {
		one.stop()
	}
}
