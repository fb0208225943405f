package intake

import (
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/snapshot"
)

// Stage is the first of the stages that turn Kubernetes objects into the gateway's configuration. It has a reader for each kind of
// object. A reader translates an object into a "claim": the hosts, paths and ports that the object asks for. The stage also keeps the
// last good version of each object, which can be served while an edit is invalid.
type Stage struct {
	*core.State // the data that all stages share
	// These are the later stages, which this stage notifies of changed objects.
	certs     *certs.Stage
	upstreams *upstream.Stage
	routing   *routing.Stage
	policies  *attach.Stage

	readers map[string]claim.Reader // by kind
	// lastGood has the newest version of each object that could be served.
	lastGood map[versions.ID]*versions.Version
	// lastVersionWithValidRegexes has the newest version of each object whose regexes were all valid, even if that
	// version returned 503 for another reason.
	lastVersionWithValidRegexes map[versions.ID]*versions.Version
}

// New returns the stage as it is before the first build.
func New(
	state *core.State, certificates *certs.Stage, upstreams *upstream.Stage, routes *routing.Stage, policies *attach.Stage,
) *Stage {
	st := &Stage{
		State:                       state,
		certs:                       certificates,
		upstreams:                   upstreams,
		routing:                     routes,
		policies:                    policies,
		readers:                     map[string]claim.Reader{},
		lastGood:                    map[versions.ID]*versions.Version{},
		lastVersionWithValidRegexes: map[versions.ID]*versions.Version{},
	}
	for _, source := range state.Options.Sources {
		st.readers[source.Kind()] = source.NewReader()
	}
	st.shareRegexVerdicts()
	return st
}

// Reserve preallocates memory for the given number of objects before the first build.
func (st *Stage) Reserve(objects int) { collection.Reserve(&st.lastGood, objects) }

// Report asks the Gateway API reader to compute the statuses of its objects. It also returns the Secrets and ConfigMaps that those objects
// reference. findings holds the build's problems, and the addresses and ports that the Gateways have been given.
//
// Only the Gateway API reader implements claim.Reporter, so the loop finds at most one reporter.
func (st *Stage) Report(findings claim.Findings) (report claim.Report, secrets, configMaps []snapshot.Key) {
	for _, reader := range st.readers {
		if reporter, ok := reader.(claim.Reporter); ok {
			moreSecrets, moreConfigMaps := reporter.Named()
			secrets = collection.Union(secrets, moreSecrets)
			configMaps = collection.Union(configMaps, moreConfigMaps)
			report = reporter.Report(findings)
		}
	}
	return report, secrets, configMaps
}

// shareRegexVerdicts lets the Gateway API reader look up which regexes the proxy has accepted.
func (st *Stage) shareRegexVerdicts() {
	for _, reader := range st.readers {
		if reporter, ok := reader.(claim.Reporter); ok {
			reporter.UseRegexVerdicts(st.RegexVerdict)
		}
	}
}
