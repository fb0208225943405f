package intake

import (
	"cmp"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/snapshot"
)

// keepVersions has each source store its versions, sorted by key, and its own memory.
func (st *Stage) keepVersions(list []*versions.Version) snapshot.Kept {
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

// restoreVersions has each source read its versions again, and leaves out those that have become invalid.
func (st *Stage) restoreVersions(kept snapshot.Kept) []*versions.Version {
	var restored []*versions.Version
	for _, reader := range st.readers {
		for _, c := range reader.Restore(kept) {
			if c.Invalid == "" {
				restored = append(restored, versions.New(c))
			}
		}
	}
	return restored
}

// Kept returns the earlier versions that are served in place of broken ones, and what the sources remember.
func (st *Stage) Kept() snapshot.Kept {
	var earlier []*versions.Version
	for e := range st.Inputs.StandIns {
		id := e.Parsed.ID()
		if v := cmp.Or(st.lastGood[id], st.lastRegexes[id]); v != nil && v != e.Parsed { // stillClosing needs the second
			earlier = append(earlier, v)
		}
	}
	return st.keepVersions(earlier)
}

// Remember restores what Kept returned before a restart.
func (st *Stage) Remember(kept snapshot.Kept) {
	for _, v := range st.restoreVersions(kept) {
		st.rememberRegexes(v)
		if v.Withheld == "" {
			st.lastGood[v.ID()] = v
		}
	}
}

// Inherit takes over the last good versions from the stage of another builder. It reads them again, because the options may differ.
func (st *Stage) Inherit(from *Stage) {
	reread := func(old map[versions.ID]*versions.Version) []*versions.Version {
		return st.restoreVersions(from.keepVersions(slices.Collect(maps.Values(old))))
	}
	for _, v := range reread(from.lastGood) {
		if v.Withheld == "" {
			st.lastGood[v.ID()] = v
		}
	}
	for _, v := range reread(from.lastRegexes) {
		st.lastRegexes[v.ID()] = v
	}
	for kind, reader := range st.readers {
		if reporter, ok := reader.(claim.Reporter); ok {
			reporter.Inherit(from.readers[kind])
		}
	}
}
