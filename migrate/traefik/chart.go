package traefik

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/migrate/frame"
	"headgate/migrate/report"
)

// chartObjects returns the manifests that the chart makes of its values: its Gateway, and extraObjects without templates.
func chartObjects(values frame.Field) (all []frame.Map) {
	for _, f := range values.Get("extraObjects").Items() {
		if !strings.Contains(report.Compact(f.Peek()), "{{") {
			all = append(all, frame.Plain(f.YAML().Peek()))
		}
	}
	if g := values.Get("gateway"); values.Get("providers.kubernetesGateway.enabled").Peek() == true && g.Get("enabled").Peek() != false {
		class := cmp.Or(values.Get("gatewayClass.name").Text(), "traefik")
		all = append(all, frame.Map{
			"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
			"metadata": frame.Map{"name": cmp.Or(g.Get("name").Text(), "traefik-gateway"), "namespace": g.Get("namespace").Text(), "annotations": g.Get("annotations").Peek()},
			"spec":     frame.Map{"gatewayClassName": class, "listeners": chartListeners(g.Get("listeners")), "infrastructure": g.Get("infrastructure").Peek()},
		})
		if values.Get("gatewayClass.enabled").Peek() != false {
			all = append(all, frame.Map{
				"apiVersion": "gateway.networking.k8s.io/v1", "kind": "GatewayClass", "metadata": frame.Map{"name": class},
				"spec": frame.Map{"controllerName": "traefik.io/gateway-controller"},
			})
		}
	}
	return all
}

func chartListeners(written frame.Field) (all []frame.Map) {
	byName := map[string]frame.Map{"web": {"port": 8000, "protocol": "HTTP"}}
	for _, name := range written.Keys() {
		if !written.Key(name).Exists() { // null removes the chart's own
			delete(byName, name)
			continue
		}
		if byName[name] == nil {
			byName[name] = frame.Map{}
		}
		maps.Copy(byName[name], frame.Plain(written.Key(name).Peek()))
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		own := byName[name]
		l := frame.Map{"name": name, "port": own["port"], "protocol": own["protocol"]}
		if own["hostname"] != "" {
			l["hostname"] = own["hostname"]
		}
		switch policy := own["namespacePolicy"].(type) {
		case string: // in older charts
			l["allowedRoutes"] = frame.Map{"namespaces": frame.Map{"from": policy}}
		case frame.Map:
			l["allowedRoutes"] = frame.Map{"namespaces": policy}
		}
		if own["mode"] != nil || own["certificateRefs"] != nil {
			l["tls"] = frame.Map{"mode": own["mode"], "certificateRefs": own["certificateRefs"]}
		}
		all = append(all, l)
	}
	return all
}
