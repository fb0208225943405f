package claim

import (
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Reporter is a Reader that also resolves references to other objects and computes the status of its objects, as Gateway API requires.
// At most one Source may have a Reporter.
type Reporter interface {
	Reader
	// Named returns the sorted keys of the Secrets and ConfigMaps that the Reporter needs in the snapshot.
	Named() (secrets, configMaps []snapshot.Key)
	// Report computes the statuses. It is called at the end of each build of the routing model.
	Report(Findings) Report
	// UseRegexVerdicts is called before the first Read, and whenever the proxy has validated more regular expressions.
	UseRegexVerdicts(RegexVerdict)
	// Inherit copies from the previous Reader, which may be nil, the in-memory state that Keep does not persist.
	// It is called before the first Read.
	Inherit(Reader)
}

// RegexVerdict says why a regular expression of a match cannot be run, or returns "". known is false until the proxy has checked it.
type RegexVerdict func(pattern string) (why string, known bool)

// Findings are the results of a build, from which a Reporter computes statuses.
type Findings struct {
	// Problems lists all problems of the build. The same slice is passed again as long as they do not change.
	Problems   []problem.Problem
	Placements map[snapshot.Key]*Placement // by Gateway
}

// Report holds the statuses of a Reporter's objects. The Reporter's package defines the concrete type.
type Report any
