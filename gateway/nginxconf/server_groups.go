package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// serverSettings holds everything about a listener that the body of a server block depends on.
type serverSettings struct {
	port                        uint16
	scheme                      model.Scheme
	class                       model.ClassName
	http2, http3, proxyProtocol bool
	onlyForGateways             bool
}

// Listeners that differ only in their IP address share a server block, because every block repeats all locations.
func (c conf) writeServers(w *writer) {
	var groups [][]model.Listener
	groupIndex := map[serverSettings]int{}
	for _, l := range slices.Concat(c.listeners, c.classListeners()) {
		settings := serverSettings{
			port: l.Address.Port(), scheme: l.Scheme, http2: l.HTTP2, http3: l.HTTP3, proxyProtocol: l.ProxyProtocol,
			onlyForGateways: l.OpenedBy != "",
		}
		if !settings.onlyForGateways {
			settings.class = c.classOf(l)
		}
		index, known := groupIndex[settings]
		if !known {
			index = len(groups)
			groupIndex[settings] = index
			groups = append(groups, nil)
		}
		groups[index] = append(groups[index], l)
	}
	for _, group := range groups {
		c.writeServer(w, group)
	}
}
