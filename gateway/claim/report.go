package claim

import (
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Reporter is a Reader that reads other objects itself, and whose own objects have a status. At most one source has one.
type Reporter interface {
	Reader
	// Named lists the objects that it needs in the snapshot, sorted.
	Named() (secrets, configMaps []snapshot.Key)
	// Report is called at the end of each build.
	Report(Findings) Report
	// UseRegexVerdicts is called before the first Read, and whenever the proxy has checked more.
	UseRegexVerdicts(RegexVerdict)
	// Inherit copies what its predecessor, which may be nil, remembers beyond Keep. It is called before the first Read.
	Inherit(Reader)
}

// RegexVerdict says why a regular expression of a match cannot be run, or returns "". known is false until the proxy has checked it.
type RegexVerdict func(pattern string) (why string, known bool)

// Findings are what became of the claims.
type Findings struct {
	// Problems are all of the build; the slice is the same while they are.
	Problems   []problem.Problem
	Placements map[snapshot.Key]*Placement // by Gateway
}

// Report is the status of the objects of a Reporter, in a type of its package.
type Report any
