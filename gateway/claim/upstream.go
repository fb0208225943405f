package claim

import (
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// ServiceOf returns the Service that an upstream stands for.
func ServiceOf(id model.UpstreamID) snapshot.Key {
	return snapshot.Key{Namespace: id.Namespace(), Name: id.ServiceName()}
}
