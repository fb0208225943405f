package intake

import (
	"cmp"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/snapshot"
)

// When an edit makes an object such as an Ingress invalid, headgate keeps serving its last good version. Kubernetes no longer has that
// version, so this file saves it in a snapshot.Kept, which survives a restart. It also hands the version over when the configuration
// builder, of which this Stage is a part, is replaced by one with other options.
//
// A reader translates the objects of one kind into claims: the hosts and paths that an object asks headgate to serve. A Version is the
// claim of one revision of an object. For each object, the Stage remembers the last good version. It also remembers the last version whose
// regexes were all valid, even if that version could not be served.

// exportVersions converts versions of objects into their storable form. The reader of each kind adds its own objects, sorted by key,
// and any other state that it needs after a restart.
func (st *Stage) exportVersions(list []*versions.Version) snapshot.Kept {
	byKind := map[string][]*claim.Claim{}
	for _, v := range list {
		byKind[v.Kind] = append(byKind[v.Kind], v.Claim)
	}
	var kept snapshot.Kept
	for kind, reader := range st.readers {
		slices.SortFunc(byKind[kind], func(x, y *claim.Claim) int { return x.Meta.Compare(y.Meta.Key) })
		reader.Keep(byKind[kind], &kept)
	}
	return kept
}

// restoreVersions parses stored versions, and leaves out those that are invalid under the current options.
func (st *Stage) restoreVersions(kept snapshot.Kept) []*versions.Version {
	var restored []*versions.Version
	for _, reader := range st.readers {
		for _, c := range reader.Restore(kept) {
			if c.InvalidReason == "" {
				restored = append(restored, versions.New(c))
			}
		}
	}
	return restored
}

// PersistentState returns the state that must survive a restart: the last good versions of invalid objects, and the state of the readers.
func (st *Stage) PersistentState() snapshot.Kept {
	var earlier []*versions.Version
	for e := range st.Inputs.ServingLastGood { // the objects of which an older version is served
		id := e.Parsed.ID() // e.Parsed is the current version. It need not be stored, because it is read again after the restart.
		// Without a last good version, store the last version with valid regexes. headgate needs those regexes to block the requests that a
		// broken regex was probably meant to protect.
		if v := cmp.Or(st.lastGood[id], st.lastVersionWithValidRegexes[id]); v != nil && v != e.Parsed {
			earlier = append(earlier, v)
		}
	}
	return st.exportVersions(earlier)
}

// Restore loads the state that PersistentState returned before a restart.
func (st *Stage) Restore(kept snapshot.Kept) {
	for _, v := range st.restoreVersions(kept) {
		st.rememberRegexes(v)         // stores v in st.lastVersionWithValidRegexes if v has any regexes
		if v.FailClosedReason == "" { // A version whose access control cannot be enforced never counts as good.
			st.lastGood[v.ID()] = v
		}
	}
}

// Inherit takes over the last good versions from the Stage that st replaces. It exports the versions and parses them again, because the
// two stages may have different options.
func (st *Stage) Inherit(from *Stage) {
	reread := func(old map[versions.ID]*versions.Version) []*versions.Version {
		return st.restoreVersions(from.exportVersions(slices.Collect(maps.Values(old))))
	}
	for _, v := range reread(from.lastGood) {
		if v.FailClosedReason == "" { // As in Restore, a version that fails closed never counts as good.
			st.lastGood[v.ID()] = v
		}
	}
	for _, v := range reread(from.lastVersionWithValidRegexes) {
		st.lastVersionWithValidRegexes[v.ID()] = v
	}
	// The Gateway API reader, the only reader that implements claim.Reporter, has state of its own to take over.
	for kind, reader := range st.readers {
		if reporter, ok := reader.(claim.Reporter); ok {
			reporter.Inherit(from.readers[kind])
		}
	}
}
