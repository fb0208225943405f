package traefik

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// chartObjects returns the manifests that Traefik's Helm chart would render from the values: the Gateway, the GatewayClass, and the
// entries of extraObjects that contain no template expressions.
func chartObjects(values framework.Field) (all []framework.Map) {
	for _, f := range values.Get("extraObjects").Items() {
		if !strings.Contains(report.Compact(f.Peek()), "{{") {
			all = append(all, framework.Plain(f.YAML().Peek()))
		}
	}
	// Peek returns the raw value, or nil if it is not set. So "!= false" tests an option that is on by default.
	if g := values.Get("gateway"); values.Get("providers.kubernetesGateway.enabled").Peek() == true && g.Get("enabled").Peek() != false {
		class := cmp.Or(values.Get("gatewayClass.name").Text(), "traefik")
		all = append(all, framework.Map{
			"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
			"metadata": framework.Map{"name": cmp.Or(g.Get("name").Text(), "traefik-gateway"), "namespace": g.Get("namespace").Text(), "annotations": g.Get("annotations").Peek()},
			"spec":     framework.Map{"gatewayClassName": class, "listeners": chartListeners(g.Get("listeners")), "infrastructure": g.Get("infrastructure").Peek()},
		})
		if values.Get("gatewayClass.enabled").Peek() != false {
			all = append(all, framework.Map{
				"apiVersion": "gateway.networking.k8s.io/v1", "kind": "GatewayClass", "metadata": framework.Map{"name": class},
				"spec": framework.Map{"controllerName": "traefik.io/gateway-controller"},
			})
		}
	}
	return all
}

// chartListeners converts the chart value gateway.listeners into Gateway API listeners. Like Helm, it merges the user's values over
// the chart's default listener "web".
func chartListeners(written framework.Field) (all []framework.Map) {
	byName := map[string]framework.Map{"web": {"port": 8000, "protocol": "HTTP"}}
	for _, name := range written.Keys() {
		if !written.Key(name).Exists() { // In Helm, a null value removes the default.
			delete(byName, name)
			continue
		}
		if byName[name] == nil {
			byName[name] = framework.Map{}
		}
		maps.Copy(byName[name], framework.Plain(written.Key(name).Peek()))
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		own := byName[name]
		l := framework.Map{"name": name, "port": own["port"], "protocol": own["protocol"]}
		if own["hostname"] != "" {
			l["hostname"] = own["hostname"]
		}
		switch policy := own["namespacePolicy"].(type) {
		case string: // in older charts
			l["allowedRoutes"] = framework.Map{"namespaces": framework.Map{"from": policy}}
		case framework.Map:
			l["allowedRoutes"] = framework.Map{"namespaces": policy}
		}
		if own["mode"] != nil || own["certificateRefs"] != nil {
			l["tls"] = framework.Map{"mode": own["mode"], "certificateRefs": own["certificateRefs"]}
		}
		all = append(all, l)
	}
	return all
}
