package admin

import "time"

// Cluster is the state of one of several clusters, as this host sees it.
type Cluster struct {
	Name string `json:"name"`
	Home bool   `json:"home"`
	// Weight and Standby apply to every namespace that was not shifted by itself. Percent is the weight's part of all weights.
	Weight  int     `json:"weight"`
	Percent float64 `json:"percent"`
	Standby bool    `json:"standby"`
	// InUse is true if the cluster has a weight, or is a standby, in any namespace.
	InUse bool `json:"inUse"`
	// Source is the connection to the cluster's API server. While it is not healthy, the last known endpoints stay in use.
	Source Source `json:"source"`
	// StoredAt is the time of the copy on disk that is in use, because the cluster has not been read since the daemon started.
	StoredAt time.Time `json:"storedAt,omitzero"`
	// Problems say what is wrong and how to fix it. They include Source.Error.
	Problems []string `json:"problems,omitempty"`
}
