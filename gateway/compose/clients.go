package compose

import "headgate/gateway/model"

// openTo notes the only clients of a route, once for each host.
func (h *hostBuild) openTo(c *model.Clients) model.ClientsID {
	if c == nil {
		return ""
	}
	if h.clients == nil {
		h.clients = map[model.ClientsID]*model.Clients{}
	}
	if h.clients[c.ID] == nil {
		h.clients[c.ID] = c
	}
	return c.ID
}
