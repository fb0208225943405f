// Package admission decides whether an Ingress, route, Gateway or EdgePolicy must be rejected before it is stored.
// It does not repeat the validation in gateway/compose. Instead, it runs a trial build of the proxy's configuration with the object,
// and classifies the resulting problems as errors or warnings.
//
// The admission webhook and `headgate lint` both use this package. It does no I/O of its own, and reads no clock.
package admission

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/closure"
	"headgate/gateway/compose"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/gateway/translate/ingress"
	"headgate/internal/shallow"
)

const (
	// maxBuildRounds limits the trial builds for one version of an object. A build is repeated whenever it needed more information, such as a
	// Secret that had to be fetched or a regular expression that nginx had to compile.
	maxBuildRounds = 6
	// maxLookups limits the Secrets and ConfigMaps that are fetched for one version of an object, because each costs a request to the API
	// server.
	maxLookups = 8
	// maxCachedChecks is how many results of nginx checks a Validator caches before it resets itself. Without a limit, dry-run requests
	// could grow the cache forever.
	maxCachedChecks = 20_000
)

// Kinds lists the Kubernetes kinds that this package validates.
func Kinds() []string {
	return slices.Concat([]string{ingress.Kind, gatewayapi.KindGateway, gatewayapi.KindListenerSet}, gatewayapi.RouteKinds(),
		[]string{snapshot.KindEdgePolicy})
}

// Proxy runs the checks that need a real nginx.
type Proxy interface {
	// CheckRegexes compiles the patterns. It maps each pattern to its error message, or to "" if the pattern is valid.
	CheckRegexes(ctx context.Context, patterns []string) (map[string]string, error)
	// TestSettings tests the model's profiles (sets of nginx proxy settings) and TLS server blocks. It returns nginx's error message for each
	// rejected item, keyed by profile name or server ID.
	TestSettings(ctx context.Context, m *model.Model) (map[string]string, error)
}

// Config holds the settings and dependencies of a Validator.
type Config struct {
	Options compose.Options
	// StrictPathTypes refuses special characters in Ingress paths of type Exact and Prefix.
	StrictPathTypes bool
	// Proxy may be nil. Verdict.Unchecked then lists the checks that were skipped.
	Proxy Proxy
	// Lookup fetches a Secret or ConfigMap, and returns nil if it does not exist. It is needed because some of these objects are only
	// watched once a served object references them. Leave it nil if the snapshots contain all Secrets and ConfigMaps.
	Lookup func(ctx context.Context, kind string, key snapshot.Key) snapshot.Object
	// ForbidsSecrets reports whether the API server denies headgate the Secrets of a namespace. It may be nil.
	ForbidsSecrets func(ctx context.Context, namespace string) bool
}

// State is the current state of the cluster and the host, against which a change is validated.
type State struct {
	Objects *snapshot.Snapshot
	// LiveBuild is the build that the daemon currently serves. It may be a little older than Objects.
	LiveBuild *compose.Result
	// OwnAddresses and APIServers are the IP addresses of the gateway itself and of the Kubernetes API servers. No backend may use them.
	OwnAddresses, APIServers []netip.Addr
}

// Change is a request to create or update one object. The Validator takes ownership of both versions and may modify them.
type Change struct {
	Kind snapshot.Kind
	// Old is nil for a new object.
	Old, New snapshot.Object
}

// Validator validates an object with a "build", which computes the proxy's configuration from all objects and lists their problems.
// The Validator has its own Builder, so that a trial build can never affect live traffic.
// The Builder is incremental, so a review only rebuilds the parts that depend on the object.
// A Validator is not safe for concurrent use.
type Validator struct {
	config  Config
	builder *compose.Builder
	// testedProfiles and testedServers hold the profiles (sets of nginx proxy settings) and the IDs of the TLS server blocks that nginx
	// already runs or has already tested.
	testedProfiles map[model.Profile]bool
	testedServers  map[string]bool
	// unverifiedRegexes only got a rough syntax check, because the proxy was unavailable.
	unverifiedRegexes []string
	// lastTrialNumber counts the trial copies of objects, to give each copy a unique UID.
	lastTrialNumber int
}

// New returns a Validator with empty caches.
func New(c Config) *Validator {
	return &Validator{config: c, builder: compose.New(c.Options), testedProfiles: map[model.Profile]bool{}, testedServers: map[string]bool{}}
}

// Sync brings the Builder up to date with the state. It must be called before the first Review. Calling it after later changes keeps
// reviews fast, because they have less to rebuild.
func (v *Validator) Sync(ctx context.Context, state State, now time.Time) {
	if len(v.testedProfiles)+len(v.testedServers)+len(v.unverifiedRegexes) > maxCachedChecks {
		*v = *New(v.config)
	}
	v.markTested(state.LiveBuild.Model) // Settings that nginx already runs need no test.
	v.recheckUnverifiedRegexes(ctx)
	v.builder.ForbidBackendAddresses(state.OwnAddresses, state.APIServers, nil)
	v.builder.RefusePorts(state.LiveBuild.RefusedPorts)
	v.builder.ReportTakenUDP(state.LiveBuild.TakenUDP)
	result := v.builder.Build(state.Objects, now)
	needsRebuild := v.checkNewRegexes(ctx, result, &Verdict{}) // No object is under review, so the verdict is discarded.
	if needsRebuild {
		v.builder.Build(state.Objects, now)
	}
}

// Review validates one change by comparing a build of the old version with a build of the new version.
// Only problems that the change introduces are errors, so a user can still edit an object that is already broken.
// New problems of other objects are warnings. They are limited to the object's namespace, so that nothing leaks from other namespaces.
func (v *Validator) Review(ctx context.Context, state State, change Change, now time.Time) Verdict {
	key := change.New.Metadata().Key
	if change.Old == nil {
		// The older object wins a conflict, and timestamps only have whole seconds. Date the new object in the future, so that it cannot win
		// a tie and take a path from an existing object.
		change.New.Metadata().Created = now.AddDate(1, 0, 0)
	}
	buildBefore, _ := v.trialBuild(ctx, state, change.Kind, key, change.Old, now)
	buildAfter, verdict := v.trialBuild(ctx, state, change.Kind, key, change.New, now)
	verdict.Built = buildAfter
	if change.Kind.Name == snapshot.KindEdgePolicy {
		verdict.Closed, verdict.ClosedElsewhere = v.visibleTo(key, closure.Between(buildBefore, buildAfter))
	}
	subject := problem.ObjectOf(change.Kind.Name, change.New.Metadata())
	problemsBefore := append(relevantProblems(buildBefore, buildAfter, subject), v.pathTypeProblems(buildBefore, change.Old)...)
	problemsAfter := append(relevantProblems(buildAfter, buildBefore, subject), v.pathTypeProblems(buildAfter, change.New)...)
	verdict.Problems = diffProblems(classify(problemsBefore), classify(problemsAfter), subject)
	// During a migration, headgate may serve ("shadow") the objects of another controller, such as ingress-nginx, alongside it.
	// Such an object is never rejected, because its own controller may be able to serve it.
	if buildAfter.IsShadowed(subject) {
		for i := range verdict.Problems {
			verdict.Problems[i].Warning = true
		}
	}
	return verdict
}

// visibleTo hides the routes of other namespaces from the author of a policy. The exception is a policy that headgate.yaml names, because
// the administrator has put its author in charge of those routes.
func (v *Validator) visibleTo(policy snapshot.Key, routes []closure.Route) (visible []closure.Route, hidden int) {
	namesPolicy := func(d edgepolicy.Default) bool { return d.Policy == policy }
	options := &v.config.Options
	isDefault := slices.ContainsFunc(options.Policies, namesPolicy) ||
		slices.ContainsFunc(options.MigrationMappings.Entries.All(), namesPolicy)
	for _, defaults := range options.ClassPolicies {
		isDefault = isDefault || slices.ContainsFunc(defaults, namesPolicy)
	}
	for _, route := range routes {
		if isDefault || route.Object.Namespace == policy.Namespace {
			visible = append(visible, route)
		}
	}
	return visible, len(routes) - len(visible)
}

func (v *Validator) trialBuild(
	ctx context.Context, state State, kind snapshot.Kind, key snapshot.Key, object snapshot.Object, now time.Time,
) (*compose.Result, Verdict) {
	var verdict Verdict
	var result *compose.Result
	objects := state.Objects
	lookedUp := map[objectID]bool{}
	for range maxBuildRounds {
		// Put the object into a shallow copy of the snapshot, because the original is shared.
		objects = new(*objects)
		kind.Patch(objects, map[snapshot.Key]snapshot.Object{key: v.copyWithFreshUID(object)})
		result = v.builder.Build(objects, now)
		needsRebuild := v.checkNewRegexes(ctx, result, &verdict)
		if needsRebuild {
			continue
		}
		refs := referencesOf(result, object)
		withFetched := v.fetchUnwatched(ctx, objects, state.LiveBuild, refs, lookedUp)
		if withFetched != nil {
			objects = withFetched
			continue
		}
		rejected := v.testSettings(ctx, result.Model, &verdict)
		if len(rejected) == 0 {
			break
		}
		// Tell the Builder which settings nginx has rejected, so that the next round reports them as problems of the object.
		// RejectProfileOfChanges applies only to the hosts that are rebuilt anyway, which makes it cheap. The object's hosts are among those,
		// because the object gets a fresh UID in each round.
		for name, reason := range rejected {
			v.builder.RejectProfileOfChanges(name, reason)
		}
	}
	return v.explainMissingGrant(ctx, result, objects.SecretGrants, key.Namespace), verdict
}

// copyWithFreshUID returns a copy of the object with a fresh UID, so that the Builder treats it as new and rebuilds its hosts.
// With the same UID, the Builder would respond to a broken edit by using the object's last good version, and so hide the mistake.
func (v *Validator) copyWithFreshUID(object snapshot.Object) snapshot.Object {
	if object == nil {
		return nil
	}
	v.lastTrialNumber++
	object = shallow.Copy(object)
	// A Gateway keeps its UID, because its IP address is assigned by UID. It has no last good version anyway.
	if _, isGateway := object.(*snapshot.Gateway); !isGateway {
		object.Metadata().UID = fmt.Sprint("trial-", v.lastTrialNumber)
	}
	return object
}

func (v *Validator) ReviewAll(ctx context.Context, s *snapshot.Snapshot, now time.Time) (Verdict, *compose.Result) {
	var verdict Verdict
	var result *compose.Result
	for range maxBuildRounds {
		result = v.builder.Build(s, now)
		needsRebuild := v.checkNewRegexes(ctx, result, &verdict)
		if needsRebuild {
			continue
		}
		rejected := v.testSettings(ctx, result.Model, &verdict)
		if len(rejected) == 0 {
			break
		}
		for name, reason := range rejected {
			v.builder.RejectProfile(name, reason)
		}
	}
	problems := slices.Clone(result.Problems)
	for _, in := range s.Ingresses {
		problems = append(problems, v.pathTypeProblems(result, in)...)
	}
	verdict.Problems = classify(problems)
	return verdict, result
}

type objectID struct {
	kind string
	key  snapshot.Key
}

// references lists the Secrets and ConfigMaps that a build needs, and that are only watched once something references them.
type references struct {
	backendSecrets []snapshot.Key // for TLS to backends and for authentication
	certificates   []snapshot.Key // Secrets for TLS to clients
	configMaps     []snapshot.Key
}

// referencesOf returns the references of a build. Of the TLS certificates, it includes only those of the reviewed object. Otherwise, when
// many Ingresses are created at once, the missing certificates of the other Ingresses would use up maxLookups.
func referencesOf(result *compose.Result, object snapshot.Object) references {
	refs := references{backendSecrets: result.BackendSecrets, configMaps: result.ConfigMaps}
	if in, isIngress := object.(*snapshot.Ingress); isIngress {
		for _, section := range in.Spec.TLS {
			key := snapshot.Key{Namespace: in.Namespace, Name: section.SecretName}
			if _, found := slices.BinarySearchFunc(result.CertificateSecrets, key, snapshot.Key.Compare); found {
				refs.certificates = append(refs.certificates, key)
			}
		}
	}
	return refs
}

// fetchUnwatched fetches the referenced objects that are not watched yet, and returns a copy of the snapshot that includes them.
// It returns nil if it found nothing new. lookedUp records the lookups so far, so that none is repeated.
//
// A watched Secret that is not in the snapshot does not exist.
func (v *Validator) fetchUnwatched(
	ctx context.Context, objects *snapshot.Snapshot, liveBuild *compose.Result, refs references, lookedUp map[objectID]bool,
) (withFetched *snapshot.Snapshot) {
	if v.config.Lookup == nil {
		return nil
	}
	fetch := func(kindName string, keys, watched []snapshot.Key) {
		if slices.Equal(keys, watched) { // the usual case: the change references nothing new
			return
		}
		kind, _ := snapshot.KindNamed(kindName)
		for _, key := range keys {
			_, isWatched := slices.BinarySearchFunc(watched, key, snapshot.Key.Compare)
			id := objectID{kindName, key}
			if isWatched || lookedUp[id] || len(lookedUp) == maxLookups {
				continue
			}
			if kind.Find(objects, key) != nil {
				continue
			}
			lookedUp[id] = true
			if object := v.config.Lookup(ctx, kindName, key); object != nil {
				objects = new(*objects)
				kind.Patch(objects, map[snapshot.Key]snapshot.Object{key: object})
				withFetched = objects
			}
		}
	}
	fetch("Secret", refs.backendSecrets, liveBuild.BackendSecrets)
	fetch("ConfigMap", refs.configMaps, liveBuild.ConfigMaps)
	fetch("Secret", refs.certificates, liveBuild.CertificateSecrets)
	return withFetched
}
