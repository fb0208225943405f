package compose

import (
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// addReport gives the source that computes statuses the outcome of its claims.
func (b *Builder) addReport(r *Result) {
	for _, reader := range b.readers {
		if reporter, ok := reader.(claim.Reporter); ok {
			secrets, configMaps := reporter.Named()
			r.PeerSecrets, r.ConfigMaps = unionOfKeys(r.PeerSecrets, secrets), unionOfKeys(r.ConfigMaps, configMaps)
			r.Report = reporter.Report(claim.Findings{Problems: r.Problems, Placements: b.gateways.placements})
		}
	}
}

func (b *Builder) shareRegexVerdicts() {
	for _, reader := range b.readers {
		if reporter, ok := reader.(claim.Reporter); ok {
			reporter.UseRegexVerdicts(b.regexVerdict)
		}
	}
}

// unionOfKeys merges two sorted lists.
func unionOfKeys(a, b []snapshot.Key) []snapshot.Key {
	if len(b) == 0 {
		return a
	}
	return mergeSorted(b, a, snapshot.Key.Compare, func(k snapshot.Key) (snapshot.Key, bool) { return k, true })
}
