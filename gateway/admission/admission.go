// Package admission decides which Ingresses, routes, Gateways and EdgePolicies are to be refused before they are stored. It validates nothing that
// gateway/compose does: it builds the objects, and sorts the problems into refusals and warnings. The admission webhook and
// `headgate lint` both ask it. It does no I/O of its own, and reads no clock.
package admission

import (
	"context"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/gateway/translate/ingress"
)

const (
	// maxRounds bounds the builds of one version. Each further one follows something that was looked up or checked.
	maxRounds = 6
	// maxLookups bounds the objects that are looked up for one version, because each is a request to the API server.
	maxLookups = 8
	// maxLearned is how many verdicts of nginx a Judge keeps before it starts afresh. Dry runs can ask for any number.
	maxLearned = 20_000
)

// Kinds lists the kinds that are judged.
func Kinds() []string {
	return slices.Concat([]string{ingress.Kind, gatewayapi.KindGateway, gatewayapi.KindListenerSet}, gatewayapi.RouteKinds(), []string{snapshot.KindEdgePolicy})
}

// Proxy answers what only nginx knows.
type Proxy interface {
	// CheckRegexes gives an error text or "" for each pattern.
	CheckRegexes(ctx context.Context, patterns []string) (map[string]string, error)
	// Refused says why nginx does not accept profiles and TLS servers of the model, by their names and IDs.
	Refused(ctx context.Context, m *model.Model) (map[string]string, error)
}

// Config is what a Judge works with.
type Config struct {
	Options compose.Options
	// StrictPathTypes refuses special characters in Ingress paths of type Exact and Prefix.
	StrictPathTypes bool
	// Proxy may be nil: Verdict.Unchecked then says what it would have been asked.
	Proxy Proxy
	// Lookup fetches a Secret or ConfigMap that is only watched once a served object names it, and returns nil if there is none. It is
	// nil where snapshots have them all.
	Lookup func(ctx context.Context, kind string, key snapshot.Key) snapshot.Object
}

// State is what a change is judged against.
type State struct {
	Objects *snapshot.Snapshot
	// Served is the last build of the daemon. It may be a little older than Objects.
	Served *compose.Result
	// Own and APIServers are refused as upstream addresses.
	Own, APIServers []netip.Addr
}

// Change is one object that is to be stored. The Judge takes over both versions.
type Change struct {
	Kind snapshot.Kind
	// Old is nil for a new object.
	Old, New snapshot.Object
}

// Judge has a Builder of its own, so that nothing which is merely asked for can reach what is served. The Builder is incremental:
// a verdict costs what the object touches. A Judge is not safe for concurrent use.
type Judge struct {
	config  Config
	builder *compose.Builder
	// profiles and servers are those that nginx runs or has been asked about.
	profiles map[model.Profile]bool
	servers  map[string]bool
	// guessed are the regular expressions for which the proxy did not answer.
	guessed []string
	trials  int
}

// New makes a Judge.
func New(c Config) *Judge {
	return &Judge{config: c, builder: compose.New(c.Options), profiles: map[model.Profile]bool{}, servers: map[string]bool{}}
}

// Follow builds a state. It must be called before the first Review, and keeps later ones short.
func (j *Judge) Follow(ctx context.Context, s State, now time.Time) {
	if len(j.profiles)+len(j.servers)+len(j.guessed) > maxLearned {
		*j = *New(j.config)
	}
	j.noteKnown(s.Served.Model)
	j.replaceGuesses(ctx)
	j.builder.RefuseAddresses(s.Own, s.APIServers, nil)
	j.builder.RefusePorts(s.Served.RefusedPorts)
	j.builder.ReportTakenUDP(s.Served.TakenUDP)
	if r := j.builder.Build(s.Objects, now); j.learnRegexes(ctx, r, &Verdict{}) {
		j.builder.Build(s.Objects, now)
	}
}

// Review judges one change. It refuses only what the old version does not suffer from, too. Of other objects it reports new problems
// in the same namespace, as warnings: the author may not learn anything about other namespaces.
func (j *Judge) Review(ctx context.Context, s State, c Change, now time.Time) Verdict {
	key := c.New.Metadata().Key
	if c.Old == nil {
		// Timestamps have whole seconds, and a tie could let the new object take a path from one that is served.
		c.New.Metadata().Created = now.AddDate(1, 0, 0)
	}
	before, _ := j.try(ctx, s, c.Kind, key, c.Old, now)
	after, verdict := j.try(ctx, s, c.Kind, key, c.New, now)
	verdict.Built = after
	subject := problem.ObjectOf(c.Kind.Name, c.New.Metadata())
	verdict.Problems = compare(
		classify(append(touched(before, after, subject), j.pathTypeProblems(before, c.Old)...)),
		classify(append(touched(after, before, subject), j.pathTypeProblems(after, c.New)...)), subject)
	if after.IsShadowed(subject) { // its own controller may serve it well
		for i := range verdict.Problems {
			verdict.Problems[i].Warning = true
		}
	}
	return verdict
}

// try builds the state with one version of an object, or without it for nil.
func (j *Judge) try(ctx context.Context, s State, kind snapshot.Kind, key snapshot.Key, o snapshot.Object, now time.Time) (*compose.Result, Verdict) {
	var verdict Verdict
	var r *compose.Result
	objects := s.Objects
	asked := map[named]bool{}
	for range maxRounds {
		objects = new(*objects)
		kind.Patch(objects, map[snapshot.Key]snapshot.Object{key: j.withoutHistory(o)})
		r = j.builder.Build(objects, now)
		if j.learnRegexes(ctx, r, &verdict) {
			continue
		}
		if completed := j.lookUp(ctx, objects, s.Served, wantedBy(r, o), asked); completed != nil {
			objects = completed
			continue
		}
		refused := j.testSettings(ctx, r.Model, &verdict)
		if len(refused) == 0 {
			break
		}
		for name, why := range refused {
			j.builder.RejectProfileOfChanges(name, why)
		}
	}
	return r, verdict
}

// withoutHistory copies an object under another UID. The Builder then builds its hosts again, and no last good version stands in for it.
func (j *Judge) withoutHistory(o snapshot.Object) snapshot.Object {
	if o == nil {
		return nil
	}
	j.trials++
	copied := reflect.New(reflect.TypeOf(o).Elem())
	copied.Elem().Set(reflect.ValueOf(o).Elem())
	o = copied.Interface().(snapshot.Object)
	if _, leased := o.(*snapshot.Gateway); !leased { // it has no last good version, and keeps its address by its UID
		o.Metadata().UID = fmt.Sprint("trial-", j.trials)
	}
	return o
}

// All judges every object of a snapshot as if it were new.
func (j *Judge) All(ctx context.Context, s *snapshot.Snapshot, now time.Time) (Verdict, *compose.Result) {
	var verdict Verdict
	var r *compose.Result
	for range maxRounds {
		r = j.builder.Build(s, now)
		if j.learnRegexes(ctx, r, &verdict) {
			continue
		}
		refused := j.testSettings(ctx, r.Model, &verdict)
		if len(refused) == 0 {
			break
		}
		for name, why := range refused {
			j.builder.RejectProfile(name, why)
		}
	}
	problems := slices.Clone(r.Problems)
	for _, in := range s.Ingresses {
		problems = append(problems, j.pathTypeProblems(r, in)...)
	}
	verdict.Problems = classify(problems)
	return verdict, r
}

type named struct {
	kind string
	key  snapshot.Key
}

// wanted are the objects of a build that a source reads only by name.
type wanted struct{ peerSecrets, certificates, configMaps []snapshot.Key }

// wantedBy lists only the certificates of o itself: in a burst of new Ingresses, those of many others are missing, too.
func wantedBy(r *compose.Result, o snapshot.Object) wanted {
	w := wanted{peerSecrets: r.PeerSecrets, configMaps: r.ConfigMaps}
	if in, isIngress := o.(*snapshot.Ingress); isIngress {
		for _, section := range in.Spec.TLS {
			key := snapshot.Key{Namespace: in.Namespace, Name: section.SecretName}
			if _, found := slices.BinarySearchFunc(r.CertificateSecrets, key, snapshot.Key.Compare); found {
				w.certificates = append(w.certificates, key)
			}
		}
	}
	return w
}

// lookUp returns the objects together with the wanted ones that are not watched yet, or nil if there are none.
func (j *Judge) lookUp(ctx context.Context, s *snapshot.Snapshot, served *compose.Result, w wanted, asked map[named]bool) (completed *snapshot.Snapshot) {
	if j.config.Lookup == nil {
		return nil
	}
	fetch := func(kindName string, keys, watched []snapshot.Key) {
		if slices.Equal(keys, watched) {
			return
		}
		kind, _ := snapshot.KindNamed(kindName)
		for _, key := range keys {
			_, known := slices.BinarySearchFunc(watched, key, snapshot.Key.Compare)
			if known || asked[named{kindName, key}] || len(asked) == maxLookups || kind.Find(s, key) != nil {
				continue
			}
			asked[named{kindName, key}] = true
			if o := j.config.Lookup(ctx, kindName, key); o != nil {
				s = new(*s)
				kind.Patch(s, map[snapshot.Key]snapshot.Object{key: o})
				completed = s
			}
		}
	}
	fetch("Secret", w.peerSecrets, served.PeerSecrets)
	fetch("ConfigMap", w.configMaps, served.ConfigMaps)
	fetch("Secret", w.certificates, served.CertificateSecrets)
	return completed
}
