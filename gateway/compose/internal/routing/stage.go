package routing

import (
	"maps"
	"slices"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Stage holds the routing state that lasts from one build to the next.
type Stage struct {
	*core.State
	certs     *certs.Stage
	upstreams *upstream.Stage

	// PolicyValues returns the keys, pages and IP lists that the proxy needs for a policy.
	// Package attach, which applies policies to routes, sets this function.
	PolicyValues func(snapshot.Key) (map[string]*model.Shared, map[model.IPAllowListID]*model.IPAllowList)

	// These indexes map an object to the units that must be rebuilt when it changes.
	unitsOfService   collection.Index[snapshot.Key, core.Unit]
	unitsOfConfigMap collection.Index[snapshot.Key, core.Unit]
	unitsOfSecret    collection.Index[snapshot.Key, core.Unit]
	// headgate watches all Secrets of type kubernetes.io/tls. If a host names a Secret that is not among those, it may have another
	// type, so the daemon must fetch it by name.
	secretsToFetchByName map[snapshot.Key]struct{}

	allBackendTLS   collection.Catalog[model.IdentityID, model.Identity]
	allFastCGI      collection.Catalog[model.FastCGIID, model.FastCGI]
	allIPAllowLists collection.Catalog[model.IPAllowListID, model.IPAllowList]
	sharedValues    collection.Catalog[string, model.Shared] // data that filters refer to by name, such as API keys

	allTLSDependencies collection.Catalog[string, model.TLSDependency]

	parsedSecrets filter.Memo // data that filters have parsed from Secrets

	profiles       profileCounts
	profileDemands profileDemands
	// NginxErrorsByName has nginx's error for each profile or server block that it did not accept, by its name in nginx.conf.
	NginxErrorsByName map[string]string
}

// New returns the stage as it is before the first build.
func New(state *core.State, certificates *certs.Stage, upstreams *upstream.Stage) *Stage {
	return &Stage{
		State:                state,
		certs:                certificates,
		upstreams:            upstreams,
		unitsOfService:       collection.Index[snapshot.Key, core.Unit]{},
		unitsOfConfigMap:     collection.Index[snapshot.Key, core.Unit]{},
		unitsOfSecret:        collection.Index[snapshot.Key, core.Unit]{},
		secretsToFetchByName: map[snapshot.Key]struct{}{},
		allBackendTLS:        collection.NewCatalog[model.IdentityID, model.Identity](),
		allFastCGI:           collection.NewCatalog[model.FastCGIID, model.FastCGI](),
		allIPAllowLists:      collection.NewCatalog[model.IPAllowListID, model.IPAllowList](),
		sharedValues:         collection.NewCatalog[string, model.Shared](),
		allTLSDependencies:   collection.NewCatalog[string, model.TLSDependency](),
		parsedSecrets:        filter.Memo{},
		profiles:             newProfileCounts(),
		profileDemands:       newProfileDemands(),
		NginxErrorsByName:    map[string]string{},
	}
}

func (st *Stage) CopyRejectedProfiles(from *Stage) {
	st.NginxErrorsByName = maps.Clone(from.NginxErrorsByName)
}

// AddTo sets the profiles of a model, and the values that its routes share. m.Gateways must already be set, because Gateways need
// additional profiles.
func (st *Stage) AddTo(m *model.Model) {
	m.Identities = st.allBackendTLS.Sorted()
	m.FastCGI = st.allFastCGI.Sorted()
	m.Clients = st.allIPAllowLists.Sorted()
	m.Shared = st.sharedValues.Sorted()
	m.RouteTLSDependencies = st.allTLSDependencies.Sorted()
	m.Profiles = st.modelProfiles(m.Gateways)
}

func (st *Stage) ForgetUnused() { st.parsedSecrets.Prune(st.isSecretInUse) }

func (st *Stage) ConfigMaps() []snapshot.Key {
	return slices.SortedFunc(maps.Keys(st.unitsOfConfigMap), snapshot.Key.Compare)
}

// RejectProfileWithoutRebuild records that nginx has rejected a profile. Routes that are built with this profile from now on return
// 503. Existing routes stay as they are until their host is rebuilt for another reason.
func (st *Stage) RejectProfileWithoutRebuild(profileName, why string) {
	isDefaultProfile := profileName == ""
	canLookUpNames := st.Options.ProfileName != nil // Routes need this function to look up their profile in NginxErrorsByName.
	if !isDefaultProfile && canLookUpNames {
		st.NginxErrorsByName[profileName] = why
	}
}

// CertificateSecrets returns the certificate Secrets that must be fetched by name, sorted. It omits the Secrets that are already fetched
// for backend TLS or authentication.
func (st *Stage) CertificateSecrets() []snapshot.Key {
	maps.DeleteFunc(st.secretsToFetchByName, func(key snapshot.Key, _ struct{}) bool { return st.unitsOfSecret[key] == nil })
	keys := slices.Collect(maps.Keys(st.secretsToFetchByName))
	defaults := []model.CertificateID{st.Options.Settings.DefaultCertificate}
	for _, class := range st.Options.Settings.Classes {
		defaults = append(defaults, class.DefaultCertificate)
	}
	for _, id := range defaults {
		if id != "" && !st.Inputs.HasTLSSecret(certs.KeyOf(id)) {
			keys = append(keys, certs.KeyOf(id))
		}
	}
	alreadyFetched := func(key snapshot.Key) bool { return st.certs.NamedSecretUsers[key] > 0 }
	keys = slices.DeleteFunc(keys, alreadyFetched)
	return collection.SortedUnique(keys, snapshot.Key.Compare)
}
