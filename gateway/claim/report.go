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
}

// Findings are what became of the claims.
type Findings struct {
	// Problems are all of the build; the slice is the same while they are.
	Problems   []problem.Problem
	Placements map[snapshot.Key]*Placement // by Gateway
}

// Report is the status of the objects of a Reporter, in a type of its package.
type Report any
