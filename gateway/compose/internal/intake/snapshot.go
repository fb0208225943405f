package intake

import (
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/snapshot"
)

// Read compares a snapshot of the cluster with the previous snapshot, object by object, and marks the changed objects as dirty. The
// later stages of the build then redo only the work that depends on those objects.
//
// st.Inputs indexes the current objects, and keeps the previous snapshot in LastSnapshot. st.upstreams, st.certs, st.routing and
// st.policies are other stages. EachChange passes the old and the new version of each changed object; the new one is nil after a deletion.
func (st *Stage) Read(s *snapshot.Snapshot) {
	inputs := &st.Inputs
	for kind, reader := range st.readers {
		st.readClaims(kind, reader, s)
	}
	snapshot.EachChange(inputs.LastSnapshot.Services, s.Services, keyOfService, func(key snapshot.Key, old, service *snapshot.Service) {
		collection.PutOrDelete(inputs.Services, key, service)
		st.upstreams.UpdateService(key, service)
		// If headgate has created this Service to give another ("original") Service a NodePort, that Service is affected too.
		st.upstreams.MarkOriginals(old, service)
		inputs.DirtyServices[key] = struct{}{}
	})
	for old, slice := range inputs.LastSnapshot.EndpointSlices.Changes(s.EndpointSlices) {
		inputs.ReplaceEndpointSlice(inputs.EndpointSlices, old, slice)
	}
	snapshot.EachChange(inputs.LastSnapshot.Secrets, s.Secrets, keyOfSecret, func(key snapshot.Key, _, secret *snapshot.Secret) {
		collection.PutOrDelete(inputs.Secrets, key, secret)
		if secret == nil {
			st.certs.ForgetSecret(key)
		}
		inputs.DirtySecrets[key] = struct{}{}
	})
	st.certs.ForgetDeletedCertificates()
	snapshot.EachChange(inputs.LastSnapshot.ConfigMaps, s.ConfigMaps, keyOfConfigMap,
		func(key snapshot.Key, _, configMap *snapshot.ConfigMap) {
			collection.PutOrDelete(inputs.ConfigMaps, key, configMap)
			st.routing.MarkConfigMap(key)
		})
	// Resolutions are DNS results. Routes with a URL, such as an auth-url, watch its hostname like a Service, under a special key.
	snapshot.EachChange(inputs.LastSnapshot.Resolutions, s.Resolutions, nameOfResolution,
		func(key snapshot.Key, _, resolution *snapshot.Resolution) {
			collection.PutOrDelete(inputs.Resolutions, key.Name, resolution)
			inputs.DirtyDNSNames[key.Name] = struct{}{}
			inputs.DirtyServices[core.KeyOfName(key.Name)] = struct{}{}
		})
	inputs.UpdateProviders(s.Providers) // identity providers
	inputs.MarkChangedGrants(s.ReferenceGrants)
	st.upstreams.UpdateClusters(s)        // endpoints in additional clusters
	st.upstreams.UpdateHealth(s.Verdicts) // results of active health checks
	st.policies.MarkChangedPolicies(s)
	st.policies.MarkIfPluginsChanged(s)
	inputs.LastSnapshot = s
}

// readClaims reads the changed objects of one kind of source, such as Ingresses. A claim is the translated form of an object: the
// hosts, paths and ports that it asks for. If a change, for example of an IngressClass, may affect which objects are meant for this
// gateway, all objects of the source are re-evaluated.
func (st *Stage) readClaims(kind string, reader claim.Reader, s *snapshot.Snapshot) {
	ownersChanged := reader.Read(s, func(key claim.Key, c *claim.Claim) { st.replaceClaim(kind, key, c) })
	if !ownersChanged {
		return
	}
	for _, e := range st.Inputs.Entries {
		if e.Source == kind {
			st.Inputs.DirtyEntries[e] = struct{}{}
		}
	}
}

// replaceClaim replaces the claim of an object; c is nil if the object was deleted. A core.Entry holds the build's state of one object.
func (st *Stage) replaceClaim(source string, key claim.Key, c *claim.Claim) {
	inputs := &st.Inputs
	old := inputs.Entries[key]
	var next *core.Entry
	if c != nil {
		next = &core.Entry{Source: source, Parsed: versions.New(c)}
		if old != nil {
			// Carry over these flags, so that they agree with the lists OurObjects and ShadowedObjects. A later step,
			// ChooseVersions, updates the flags and the lists together.
			next.Ours = old.Ours         // meant for this gateway
			next.Shadowed = old.Shadowed // still owned by another controller
		}
		inputs.DirtyEntries[next] = struct{}{}
	}
	collection.PutOrDelete(inputs.Entries, key, next)
	if old == nil {
		return
	}
	// Clear everything that was recorded for the old entry. Setting nil, "" or false removes a record.
	inputs.Forget(old)
	st.policies.SetUsedPolicies(old, nil)
	st.AllProblems.Set("state", key.String(), nil) // the problems about its memory quota
	// The last good version is served while an object's newest version is invalid. It must not outlive its object, or pass to a new
	// object with the same name.
	if id := old.Parsed.ID(); next == nil || next.Parsed.ID() != id {
		delete(st.lastGood, id)
		delete(st.lastVersionWithValidRegexes, id)
	}
	if next == nil {
		st.AllProblems.Set("claim", key.String(), nil)
		inputs.ListedClasses.Set(key, "")
		if old.Ours {
			inputs.Served.Set(key, false)
		}
		if old.Shadowed {
			inputs.Shadowed.Set(key, false)
		}
	}
}

func keyOfService(o *snapshot.Service) snapshot.Key { return o.Key }

func keyOfConfigMap(o *snapshot.ConfigMap) snapshot.Key { return o.Key }

func keyOfSecret(o *snapshot.Secret) snapshot.Key { return o.Key }

func nameOfResolution(o *snapshot.Resolution) snapshot.Key { return snapshot.Key{Name: o.Name} }
