// Package kubewatch keeps an immutable snapshot of a Kubernetes cluster up to date, using informers that store trimmed copies of the
// objects. It never writes to the cluster.
//
// A session is one client with its informers. Snapshots come from the current session. If the kubeconfig is replaced, or if the API server
// fails and another one works, the Source starts a candidate session. The candidate becomes current once it has "synced", that is, has
// listed everything.
//
// A "fault" of the connection is any sign that it is unstable, such as a failed request. Health reports the last fault, so that the
// daemon can doubt a mass deletion that follows one.
//
// No failure here stops the daemon. Without an API server or a valid kubeconfig, the Source keeps its last snapshot, retries, and
// reports the problem in Health and the log. An optional kind that is forbidden or not installed is listed in Snapshot.UnreadableKinds. If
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
	// Context overrides the current context of the kubeconfig, unless it is empty.
	Context string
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
	// ServersFile keeps the addresses of the cluster's API servers across restarts, for failover. "" means that there is no such file.
	// It is written only if SaveServers is set.
	ServersFile string
	SaveServers bool
	// StatusChanged, if set, is called when the status of a Gateway API object changes (see Observed). It must not block or call the Source.
	StatusChanged func(kind string, key snapshot.Key)
	// Recheck is how often an optional kind that is forbidden or not installed is tried again, and likewise a namespace whose Secrets
	// are forbidden; 0 means 15 s.
	Recheck time.Duration
	// Secrets lists Secrets that are read even if they are outside Namespaces, such as the default certificate.
	Secrets []snapshot.Key
	// MetalLBNamespace is the namespace whose Secrets may hold the passwords of MetalLB's BGPPeers.
	MetalLBNamespace string
	// ConfigMaps are always read, by name. Until one is read or found missing, snapshots hold a placeholder for it.
	ConfigMaps []snapshot.Key
	// Lease names the leader-election Lease of the headgate hosts. The Source reads it because the hosts also use it to share a list: the
	// Ingresses that they serve although these name no class. The list becomes Snapshot.Classless. With the zero value, the Lease is not read.
	Lease snapshot.Key
	// Writes are the permissions that callers of Source.Client need. They are checked periodically, together with the permissions to watch.
	Writes []Permission
	// Version is used in the User-Agent "headgate/VERSION". "" means "dev".
	Version string
	// Logger receives changes in the state of the connection. It may be nil.
	Logger *slog.Logger
}

// Source provides snapshots of a cluster. It is safe for concurrent use.
type Source struct {
	config        Config
	log           *slog.Logger
	changed       chan struct{} // has capacity 1, so that several changes merge into one signal
	objectCache   *objectCache  // caches converted objects across sessions; owned by Run
	callbacks     *callbacks
	gatewayStore  *store
	servers       *knownServers
	lastTokenHash fingerprint             // a hash of the kubeconfig's token file when the last session began; owned by Run
	current       atomic.Pointer[session] // nil until the first session has synced

	// A new kubeconfig may lead to the wrong cluster by mistake. So while the previous cluster is healthy, the Source rejects a kubeconfig
	// for another cluster, until the administrator confirms it with `headgate reload`. These two fields hold hashes of the file's content.
	rejectedKubeconfig  fingerprint // owned by Run
	confirmedKubeconfig atomic.Pointer[fingerprint]

	// kubeconfigServerHasUnknownCA is the finding of the last search for a working API server.
	kubeconfigServerHasUnknownCA atomic.Bool

	validateKubeconfig func(path, server string) error // set by SetKubeconfigValidator; may be nil

	serverFailed     chan struct{} // capacity 1: a session has failed a health check
	reloadKubeconfig chan struct{} // capacity 1: UseKubeconfig or ConfirmKubeconfig was called

	mu                         sync.Mutex // guards the fields below
	kubeconfigPath             string     // the kubeconfig to use; Run copies it to config.Kubeconfig
	candidate                  *session   // the session that is still listing objects, or nil
	promotedAt                 time.Time
	candidateHasSameKubeconfig bool           // false if the candidate tries a new kubeconfig
	plannedRelist              bool           // candidate was started by Relist, not by a fault
	wantedSecrets              []snapshot.Key // the Secrets that the daemon has asked for by name
	wantedConfigMaps           []snapshot.Key
	controllers                []string
	adoption                   Adoption
	kubeconfigError            string
	kubeconfigChangedAt        time.Time // when the kubeconfig on disk was last replaced, damaged or repaired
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
	s := &Source{
		config: config, log: config.Logger, changed: make(chan struct{}, 1), objectCache: newObjectCache(), kubeconfigChangedAt: time.Now(),
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.controllers = config.Controllers
	s.adoption = config.Adoption
	s.gatewayStore = &store{dir: config.GatewayDir, namespaces: config.Namespaces, log: s.log}
	s.servers = loadServers(config, s.log)
	s.serverFailed = make(chan struct{}, 1)
	s.kubeconfigPath = absolute
	s.reloadKubeconfig = make(chan struct{}, 1)
	s.callbacks = &callbacks{changed: s.onSessionChange}
	return s, nil
}

// Changed returns a channel that receives a value when the snapshot may have changed.
func (s *Source) Changed() <-chan struct{} { return s.changed }

// Snapshot returns the known objects of the cluster, and whether every required kind has been listed. Once the second result is true, it
// stays true. The snapshot is never nil, and an unchanged cluster gives the same pointer.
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
	for _, sess := range s.sessions() {
		all = append(all, sess.serverIPs.list()...)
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
	// MissingPermissions lists the needed permissions that the last periodic access review found denied. A watch that is already open keeps
	// working without its permission.
	MissingPermissions []string
	// FailingWatches names each resource that has had no working watch for 30 s although the API server is ready, with the cause.
	FailingWatches []string
	// Synced is true once Snapshot is complete.
	Synced bool
	// LastFault is the time of the connection's last fault, and FaultReason describes it: a failed request, a broken watch, an error
	// status, a repeated list, or new credentials. Objects that vanish soon afterwards may not really be gone.
	LastFault   time.Time
	FaultReason string
	// Listed is when the current session began listing objects, or zero if there is no current session.
	Listed time.Time
	// KubeconfigError explains why the kubeconfig on disk is unusable or not in use yet. It is "" if the file is in use.
	KubeconfigError string
	// Server is the URL of the API server in use, and OtherServers are those that can replace it.
	Server       string
	OtherServers []string
	// FailedServer is the URL in the kubeconfig while that server is unusable and another one is in use.
	FailedServer string
	Credential   Credential
	// UnknownCA is true while no trusted CA has signed the certificate of the API server, as after a rebuild of the cluster.
	UnknownCA bool
	// CARotated is true if the cluster has published a new CA since the kubeconfig came into use.
	CARotated bool
}

// Health reports on the current session or, until there is one, on the candidate.
func (s *Source) Health() Health {
	current := s.current.Load()
	s.mu.Lock()
	kubeconfigProblem := s.kubeconfigError
	candidate := s.candidate
	candidateHasSameKubeconfig := s.candidateHasSameKubeconfig
	kubeconfigChangedAt := s.kubeconfigChangedAt
	s.mu.Unlock()
	var h Health
	switch {
	case current != nil:
		h = s.healthOf(current)
		h.Synced = true
		h.Listed = current.began
		if h.Healthy {
			h.FailingWatches = current.health.outages.describe(h.Since)
		}
		if h.Healthy && kubeconfigChangedAt.After(h.Since) {
			h.Since = kubeconfigChangedAt
		}
		triesNewKubeconfig := candidate != nil && !candidateHasSameKubeconfig
		if triesNewKubeconfig && kubeconfigProblem == "" {
			kubeconfigProblem = whyKubeconfigIsPending(candidate, current)
		}
	case candidate != nil:
		h = s.healthOf(candidate)
	default:
		h = Health{Since: kubeconfigChangedAt, LastError: kubeconfigProblem}
	}
	h.KubeconfigError = kubeconfigProblem
	metUnknownCA := h.UnknownCA || s.kubeconfigServerHasUnknownCA.Load()
	h.UnknownCA = metUnknownCA && !h.Healthy
	h.LastFault, h.FaultReason = s.callbacks.lastFault()
	return h
}

// whyKubeconfigIsPending explains that a new kubeconfig is not in use, because its candidate session has not synced yet.
// It returns "" if the daemon itself has switched to that kubeconfig a moment ago, and there has been no error since.
func whyKubeconfigIsPending(candidate, current *session) string {
	if candidate.isPlannedSwitch(current) {
		return ""
	}
	message := "the new kubeconfig is being tried; the previous connection stays until it works"
	if lastError := candidate.health.currentHealth().LastError; lastError != "" {
		message += ": " + lastError
	}
	return message
}

func (s *Source) healthOf(sess *session) Health {
	h := sess.health.currentHealth()
	h.Server = sess.restConfig.Host
	if sess.kubeconfigServerDown.Load() {
		h.FailedServer = sess.kubeconfigURL
	}
	h.CARotated = s.servers.predatesRotation(sess.kubeconfig)
	h.Credential = *sess.credential.Load()
	// After a failover, the kubeconfig's own server is one of the alternatives.
	if sess.failoverServer.IsValid() {
		h.OtherServers = []string{sess.kubeconfigURL}
	}
	for _, server := range s.servers.failoverServers(sess.kubeconfig.config) {
		if server != sess.failoverServer {
			h.OtherServers = append(h.OtherServers, "https://"+server.String())
		}
	}
	return h
}

// Relist lists all objects again in a new session, to confirm that vanished objects were really deleted. It does nothing until the
// first session has synced.
func (s *Source) Relist() {
	if current := s.current.Load(); current != nil {
		current.requestRenewal(relist)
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

// Run must be called at most once, and returns nil when ctx ends.
func (s *Source) Run(ctx context.Context) error {
	fileWatch := folderwatch.Start(folderwatch.Config{Quiet: debounceDelay, MaxWait: settleTimeout, Logger: s.log})
	defer fileWatch.Close()
	rescan := time.NewTicker(rescanInterval)
	defer rescan.Stop()
	defer s.servers.saver.Start(ctx)()
	defer s.stopAll()
	var background sync.WaitGroup
	defer background.Wait()
	background.Go(func() { s.gatewayStore.run(ctx, s.current.Load) })
	failovers := make(chan failoverRequest)
	background.Go(func() { s.searchServers(ctx, failovers) })
	// lastTriedHash is the hash of the kubeconfig with which the newest session was started. connectIfChanged starts a new session whenever
	// the file's hash differs from lastTriedHash.
	forceNewSession := fingerprint{} // differs from the hash of every file
	lastTriedHash := forceNewSession
	var pause renewalPause
	for {
		if changed := s.applyKubeconfigPath(); changed {
			lastTriedHash = forceNewSession
		}
		lastTriedHash = s.connectIfChanged(ctx, fileWatch, lastTriedHash)
		// During a pause, the requests for a new session stay in their channels.
		allowedFailovers := failovers
		fromCurrent, fromCandidate := s.renewalRequests()
		var pauseEnded <-chan time.Time
		if remaining := pause.remaining(); remaining > 0 {
			allowedFailovers, fromCurrent, fromCandidate, pauseEnded = nil, nil, nil, time.After(remaining)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-pauseEnded:
		case <-rescan.C:
		case <-s.reloadKubeconfig:
		case <-fileWatch.Changed():
			if !fileWatch.Settle(ctx) {
				return nil
			}
		case <-s.candidateSynced():
			refused := s.refuseOtherCluster(ctx)
			if refused { // The candidate has read another cluster, and was discarded. The current session is the newest one again.
				lastTriedHash = s.current.Load().kubeconfig.contentHash
			} else {
				s.promoteCandidate() //nolint:contextcheck // its watches live as long as its session
			}
		case request := <-allowedFailovers:
			if started := s.failOver(ctx, request); started {
				pause.begin()
			}
		case reason := <-fromCurrent:
			if reason != reconnect || !s.isReconnecting() {
				s.prepareRenewal(reason, &pause)
				lastTriedHash = forceNewSession
			}
		case reason := <-fromCandidate:
			s.prepareRenewal(reason, &pause)
			lastTriedHash = forceNewSession
		}
	}
}

func (s *Source) prepareRenewal(reason renewalReason, pause *renewalPause) {
	if reason != relist {
		pause.begin()
	}
	if reason == rewind {
		// etcd was restored from a backup. A resourceVersion may come up again with other content, so the cache cannot be trusted.
		s.objectCache = newObjectCache()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.plannedRelist = reason == relist
}

// isReconnecting reports whether a young candidate is listing from a ready server, so that another session would gain nothing.
func (s *Source) isReconnecting() bool {
	s.mu.Lock()
	candidate := s.candidate
	s.mu.Unlock()
	return candidate != nil && time.Since(candidate.began) <= slowSync && !candidate.isFailing()
}

func (s *Source) connectIfChanged(ctx context.Context, fileWatch *folderwatch.Watch, lastTriedHash fingerprint) fingerprint {
	kubeconfig, err := loadKubeconfig(s.config)
	watchAdded := fileWatch.Follow(kubeconfig.files) // watches the kubeconfig and the files that it names, even if err is set
	if watchAdded {
		// Read again, because a change before the file watch was added caused no event.
		kubeconfig, err = loadKubeconfig(s.config)
	}
	if err == nil && s.validateKubeconfig != nil {
		err = s.validateKubeconfig(kubeconfig.path, kubeconfig.config.Host)
	}
	if err != nil {
		s.setKubeconfigError(err.Error())
		return lastTriedHash
	}
	kubeconfig, refusal := s.chooseKubeconfig(kubeconfig)
	s.setKubeconfigError(refusal)
	// A new session with the same kubeconfig stays on the API server in use. A changed kubeconfig starts with the server that it names.
	var server netip.AddrPort
	for _, sess := range s.sessions() {
		if sess.kubeconfig.contentHash == kubeconfig.contentHash {
			server = sess.failoverServer
			sess.credential.Store(new(credentialOf(kubeconfig.config))) // a token file may have been renewed
		}
	}
	// contentHash does not cover the token file. A renewed token normally needs no new session, because client-go reads that file again
	// within a minute. But if the old token already gets 401, start a new session at once.
	tokenRenewed := kubeconfig.tokenHash != s.lastTokenHash
	needsNewTokenNow := tokenRenewed && s.credentialsRejected()
	if kubeconfig.contentHash == lastTriedHash && !needsNewTokenNow {
		return lastTriedHash
	}
	s.lastTokenHash = kubeconfig.tokenHash
	if isFirstOrForced := lastTriedHash == (fingerprint{}); !isFirstOrForced {
		s.log.Info("the kubeconfig changed: trying it", "apiServer", kubeconfig.config.Host)
	}
	if err := s.startCandidate(ctx, kubeconfig, server); err != nil {
		s.setKubeconfigError(err.Error())
		return lastTriedHash
	}
	return kubeconfig.contentHash
}

// The zero server means the one in the kubeconfig.
func (s *Source) startCandidate(ctx context.Context, kubeconfig loadedKubeconfig, server netip.AddrPort) error {
	// The session also trusts the CAs that the cluster has published, so that it survives a rotation of the CA.
	candidate, err := newSession(s.config, s.servers.withLearnedCABundle(kubeconfig), server, s.objectCache, s.log, s.callbacks)
	if err != nil {
		return err
	}
	candidate.health.onPollFailure = func() { wakeup.Send(s.serverFailed) }
	candidate.trackServers = func(ctx context.Context) {
		candidate.running.Go(func() { s.followCARotation(ctx, candidate) })
		s.servers.refreshLoop(ctx, candidate, s.config.Recheck)
	}
	current := s.current.Load()
	// RBAC may allow reading Secrets only in some namespaces. Tell the candidate where the current session has found Secrets, so that it
	// reads those namespaces before it takes over.
	if current != nil {
		candidate.previousSecretNamespaces = secretNamespacesOf(current.tables.snapshot())
	}
	s.mu.Lock()
	replacedCandidate := s.candidate
	s.candidate = candidate
	s.candidateHasSameKubeconfig = current != nil && current.kubeconfig.contentHash == kubeconfig.contentHash
	triedBefore := replacedCandidate != nil && replacedCandidate.kubeconfig.contentHash == kubeconfig.contentHash
	if !s.candidateHasSameKubeconfig && !triedBefore { // Neither session has this kubeconfig, so the file has just changed.
		s.kubeconfigChangedAt = time.Now()
	}
	if !s.candidateHasSameKubeconfig { // Even if Relist has asked for this session, the new kubeconfig makes it an unplanned reconnect.
		s.plannedRelist = false
	}
	s.passSettingsTo(candidate) //nolint:contextcheck // its watches live as long as its session
	s.mu.Unlock()
	if replacedCandidate != nil {
		replacedCandidate.stop()
	}
	// The Gateway API kinds are normally watched only after a GatewayClass of headgate has been listed. If the previous session, or the copy
	// on disk, already had such a class, start those watches at once.
	onlyGatewayClasses := func(kind string) bool { return kind == gatewayClassKind }
	previous := s.previousState(candidate, onlyGatewayClasses)
	if candidate.tables.usesGateways(previous.objects) {
		candidate.enableGatewayWatches()
	}
	candidate.start(ctx)
	return nil
}

// The caller holds s.mu.
func (s *Source) passSettingsTo(candidate *session) {
	candidate.tables.setControllers(s.controllers)
	candidate.tables.setAdoption(s.adoption)
	candidate.configMaps.setWanted(s.wantedConfigMaps)
	candidate.namedSecrets.setWanted(s.wantedSecrets)
}

// The Secrets are sorted by namespace, so Compact removes all duplicates.
func secretNamespacesOf(objects *snapshot.Snapshot) []snapshot.Key {
	var namespaces []snapshot.Key
	for _, secret := range objects.Secrets {
		namespaces = append(namespaces, namespaceScope(secret.Key))
	}
	return slices.Clone(slices.Compact(namespaces)) // Clone frees the array that had room for every Secret.
}

func (s *Source) previousState(candidate *session, wanted func(kind string) bool) knownState {
	if old := s.current.Load(); old != nil && old.kubeconfigURL == candidate.kubeconfigURL {
		return old.tables.exportState()
	}
	return s.gatewayStore.load(candidate.kubeconfigURL, wanted)
}

func (s *Source) credentialsRejected() bool {
	return slices.ContainsFunc(s.sessions(), func(sess *session) bool { return sess.health.isUnauthorized() })
}

func (s *Source) setKubeconfigError(message string) {
	s.mu.Lock()
	before := s.kubeconfigError
	s.kubeconfigError = message
	wasUsable, isUsable := before == "", message == ""
	if wasUsable != isUsable {
		s.kubeconfigChangedAt = time.Now()
	}
	s.mu.Unlock()
	if before == message {
		return
	}
	s.callbacks.recordFault("the kubeconfig changed")
	switch {
	case message == "":
		s.log.Info("the kubeconfig can be used")
	case s.current.Load() != nil:
		s.log.Warn("the kubeconfig cannot be used: the previous connection stays", "err", message)
	default:
		s.log.Warn("the kubeconfig cannot be used: waiting for it to change", "err", message)
	}
}

func (s *Source) candidateSynced() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.candidate == nil {
		return nil
	}
	return s.candidate.synced
}

func (s *Source) renewalRequests() (fromCurrent, fromCandidate <-chan renewalReason) {
	if current := s.current.Load(); current != nil {
		fromCurrent = current.renewalRequests
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.candidate != nil {
		fromCandidate = s.candidate.renewalRequests
	}
	return fromCurrent, fromCandidate
}

// The candidate inherits the last known objects of any kinds that it cannot read.
func (s *Source) promoteCandidate() {
	s.mu.Lock()
	candidate := s.candidate
	plannedRelist := s.plannedRelist
	s.candidate = nil
	s.plannedRelist = false
	s.mu.Unlock()
	// Record an unplanned reconnect as a fault, so that the daemon doubts the deletions that follow it. The daemon then calls Relist to
	// confirm those deletions. That reconnect must not count as a fault, or the daemon would doubt its result too.
	if !plannedRelist && s.current.Load() != nil {
		s.callbacks.recordFault("everything was read over a new connection")
	}
	isUnreadable := func(kind string) bool { return candidate.tables.unreadCause(kind) != "" }
	inherited := s.previousState(candidate, isUnreadable)
	if candidate.tables.usesGateways(inherited.objects) {
		candidate.enableGatewayWatches()
	}
	candidate.tables.inherit(inherited)
	candidate.tables.inheritPrunedSessions(func(wanted func(string) bool) knownState { return s.previousState(candidate, wanted) })
	s.mu.Lock()
	s.passSettingsTo(candidate) // Since s.candidate was cleared above, changes could not reach the candidate.
	if old := s.current.Load(); old != nil && old.kubeconfigURL == candidate.kubeconfigURL {
		candidate.configMaps.inherit(old.tables)
		candidate.namedSecrets.inherit(old.tables)
		candidate.inheritLeaseRecords(old)
	}
	old := s.current.Swap(candidate)
	s.promotedAt = time.Now()
	s.mu.Unlock()
	close(candidate.inUse)
	s.kubeconfigServerHasUnknownCA.Store(false)
	candidate.startNeededWatches()
	if s.config.StatusChanged != nil {
		candidate.tables.reportStatuses(s.config.StatusChanged)
	}
	s.log.Info("the cluster is read completely", "apiServer", candidate.restConfig.Host, "objects", candidate.tables.size())
	if old != nil {
		old.stop()
		s.objectCache.retain(candidate.tables.has) // Drop cached objects that only the old session had.
	}
	s.signalChange()
}

// A candidate's changes matter only for the addresses of its API server, but an extra signal does no harm.
func (s *Source) onSessionChange() {
	if s.current.Load() != nil {
		s.signalChange()
	}
}

func (s *Source) signalChange() { wakeup.Send(s.changed) }

func (s *Source) stopAll() {
	for _, sess := range s.sessions() {
		sess.stop()
	}
}
