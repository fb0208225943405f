package compose

import (
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// portName is a name in a certificate that is served on a port.
type portName struct {
	port uint16
	name string
}

// overlappingCertificates finds the listeners whose certificates are valid for a name that another one on the port has, too.
func (g *gatewayBuild) overlappingCertificates(listeners []claim.PortListener) map[model.ListenerID]bool {
	holders, overlapping := g.certifiedNames(listeners), map[model.ListenerID]bool{}
	meet := func(some, others map[model.ListenerID]bool) {
		for id := range some {
			if len(others) > 1 || len(others) == 1 && !others[id] {
				overlapping[id] = true
			}
		}
	}
	for at, ids := range holders {
		meet(ids, ids)
		_, parent, _ := strings.Cut(at.name, ".")
		wide := holders[portName{at.port, "*." + parent}]
		if meet(ids, wide); len(wide) == 1 { // several have met each other
			meet(wide, ids)
		}
	}
	if len(overlapping) == 0 {
		return nil
	}
	return overlapping
}

func (g *gatewayBuild) certifiedNames(listeners []claim.PortListener) map[portName]map[model.ListenerID]bool {
	const mostNames = 100 // of one certificate: as many as Let's Encrypt issues
	holders := map[portName]map[model.ListenerID]bool{}
	for i := range listeners {
		l := &listeners[i]
		for _, key := range l.Certificates {
			c := g.memory.certificates[key]
			if c == nil || c.unnamed || g.placed[l.ID] == nil {
				continue
			}
			for _, name := range c.names[:min(len(c.names), mostNames)] {
				at := portName{l.Port, model.Lower(name)}
				if holders[at] == nil {
					holders[at] = map[model.ListenerID]bool{}
				}
				holders[at][l.ID] = true
			}
		}
	}
	return holders
}
