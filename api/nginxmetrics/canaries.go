package nginxmetrics

import (
	"headgate/api/proxymetrics"
	"headgate/gateway/filter/canary"
	"headgate/gateway/model"
)

// canaryRoute identifies the samples of a canary by the values of the proxy's labels.
type canaryRoute struct{ host, ingress, service string }

// canaries says how the samples of each canary are labeled. The proxy counts a canary under its own Ingress. ingress-nginx counts it
// under the main one, with the label canary, and Flagger's queries rely on that.
type canaries map[canaryRoute]canaryLabels

type canaryLabels struct {
	mainIngress string
	labels      string // canary and canary_ingress, each followed by a comma
}

func canariesOf(m *model.Model) canaries {
	all := canaries{}
	for _, host := range m.Hosts {
		for _, route := range host.Routes {
			f, _ := model.FilterOf[canary.Filter](route.Filters)
			for _, c := range f.List {
				s := c.Source()
				key := canaryRoute{string(host.Name), s.Namespace + "/" + s.Name, s.Service}
				if _, known := all[key]; !known { // the proxy cannot tell apart the requests that one canary takes from two Ingresses
					backend := proxymetrics.Label("canary", s.Namespace+"-"+s.Service+"-"+s.Port)
					all[key] = canaryLabels{route.Source.Name, backend + label("canary_ingress", s.Name) + ","}
				}
			}
		}
	}
	return all
}
