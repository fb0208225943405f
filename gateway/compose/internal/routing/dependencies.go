package routing

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/snapshot"
)

func (st *Stage) Use(unit core.Unit, out *Output) {
	for _, key := range out.services {
		st.unitsOfService.Add(key, unit)
	}
	for _, key := range out.Secrets {
		st.unitsOfSecret.Add(key, unit)
		// The daemon watches all Secrets of type TLS, and must fetch any other Secret by name. The exception is a certificate from ACME, which
		// has the made-up namespace IssuedNamespace and is not in the cluster at all.
		fetchByName := key.Namespace != claim.IssuedNamespace && !st.Inputs.HasTLSSecret(key)
		collection.AddOrRemove(st.secretsToFetchByName, key, fetchByName)
	}
	for _, key := range out.configMaps {
		st.unitsOfConfigMap.Add(key, unit)
	}
	for _, ref := range out.upstreams {
		st.upstreams.Use(ref, out.overridesByVariant[ref.Variant])
	}
	for _, key := range out.backendSecretKeys {
		st.certs.NamedSecretUsers[key]++
	}
	st.upstreams.CountCallers(out.calledUpstreams, 1)
	st.allBackendTLS.Use(out.backendTLS)
	st.allFastCGI.Use(out.fastcgis)
	st.allIPAllowLists.Use(out.ipAllowLists)
	st.sharedValues.Use(out.filterData)
	st.allTLSDependencies.Use(out.tlsDependencies)
	// st.profiles counts the profiles that routes really use. st.profileDemands counts the profiles that routes ask for, including those
	// that the quota denies.
	st.profiles.use(out.Profiles)
	st.profileDemands.use(out.demandedProfiles)
	if id := out.Host.Certificate; id != "" {
		st.certs.AdjustUserCount(certs.KeyOf(id), 1)
	}
}

// Release undoes Use for the previous output of a unit. next is the output that has replaced it, or nil.
func (st *Stage) Release(unit core.Unit, previous, next *Output) {
	if next == nil {
		next = &Output{}
	}
	// Use has already registered the dependencies of the new output, so remove only those that the new output lacks. The lists of an output
	// are sorted, which allows a binary search.
	release := func(index collection.Index[snapshot.Key, core.Unit], before, after []snapshot.Key) {
		for _, key := range before {
			if _, stays := slices.BinarySearchFunc(after, key, snapshot.Key.Compare); !stays {
				index.Remove(key, unit)
			}
		}
	}
	release(st.unitsOfService, previous.services, next.services)
	release(st.unitsOfSecret, previous.Secrets, next.Secrets)
	release(st.unitsOfConfigMap, previous.configMaps, next.configMaps)
	for _, ref := range previous.upstreams {
		st.upstreams.Release(ref)
	}
	for _, key := range previous.backendSecretKeys {
		st.certs.NamedSecretUsers[key]--
		if st.certs.NamedSecretUsers[key] == 0 {
			delete(st.certs.NamedSecretUsers, key)
		}
	}
	st.upstreams.CountCallers(previous.calledUpstreams, -1)
	st.allBackendTLS.Release(previous.backendTLS)
	st.allFastCGI.Release(previous.fastcgis)
	st.allIPAllowLists.Release(previous.ipAllowLists)
	st.sharedValues.Release(previous.filterData)
	st.allTLSDependencies.Release(previous.tlsDependencies)
	st.profiles.release(previous.Profiles)
	st.profileDemands.release(previous.demandedProfiles)
	if id := previous.Host.Certificate; id != "" {
		st.certs.AdjustUserCount(certs.KeyOf(id), -1)
	}
}

func (st *Stage) MarkConfigMap(key snapshot.Key) { st.unitsOfConfigMap.Each(key, st.Inputs.MarkUnit) }

// MarkDependents skips policies, which an earlier stage has already updated.
func (st *Stage) MarkDependents() {
	st.EachDependent(func(unit core.Unit) {
		if _, isPolicy := unit.Policy(); !isPolicy {
			st.Inputs.MarkUnit(unit)
		}
	})
}

func (st *Stage) EachDependent(visit func(core.Unit)) {
	for key := range st.Inputs.DirtyServices {
		st.unitsOfService.Each(key, visit)
	}
	for key := range st.Inputs.DirtySecrets {
		st.unitsOfSecret.Each(key, visit)
	}
}
