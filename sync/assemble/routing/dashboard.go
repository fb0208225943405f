package routing

import (
	"strings"

	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// dashboard returns the Service and the hostname under which the dashboard is published, or the zero value if it is not published.
// The dashboard's listen address stays empty, because only the running daemon knows it.
func dashboard(c config.Dashboard) compose.Dashboard {
	// c.Service is "namespace/name", or "" if the dashboard is not published.
	namespace, name, published := strings.Cut(c.Service, "/")
	if !published {
		return compose.Dashboard{}
	}
	return compose.Dashboard{
		Service: snapshot.Key{Namespace: namespace, Name: name}, Host: model.HostName(strings.TrimSuffix(strings.ToLower(c.Host()), ".")),
	}
}
