package traefik

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

const rke2Chart = "rke2-traefik"

var typicalValues = lazyregexp.New(`(?i)^(ports\.websecure\.|ports\.[^.]+\.(http\.)?(middlewares|redirections|redirectTo|exposedPort)\b|` +
	`(additional|global)Arguments=--(entrypoints|providers|certificatesresolvers)\.|env\.name=TRAEFIK_ENTRYPOINTS_|` +
	`providers\.kubernetes(crd|ingress|gateway)\.|tlsOptions\.[^.]+\.clientAuth\.|certificatesResolvers\.[^.]+\.acme\.)`)

// RKE2's Traefik listens on ports of the nodes, and has a Service only for the cluster.
func distributionDefaults(chart string, values framework.Field) framework.Map {
	if chart != rke2Chart {
		return nil
	}
	defaults := framework.Map{"ports": framework.Map{"web": framework.Map{"hostPort": 80.0}, "websecure": framework.Map{"hostPort": 443.0}}}
	if !values.Get("service.spec.type").Exists() { // Newer charts have the type there.
		defaults["service"] = framework.Map{"type": "ClusterIP"}
	}
	return defaults
}

func chartObjects(values framework.Field) (manifests []framework.Map) {
	for _, extra := range values.Get("extraObjects").Items() {
		asJSON := report.CompactJSON(extra.Peek())
		if !strings.Contains(asJSON, "{{") {
			// An entry is either a mapping or a string with YAML.
			manifests = append(manifests, framework.ToMap(extra.YAML().Peek()))
		}
	}
	// "== true" tests an option that is off by default, and "!= false" one that is on by default.
	gateway := values.Get("gateway")
	if values.Get("providers.kubernetesGateway.enabled").Peek() == true && gateway.Get("enabled").Peek() != false {
		class := cmp.Or(values.Get("gatewayClass.name").Text(), "traefik")
		manifests = append(manifests, framework.Map{
			"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
			"metadata": framework.Map{
				"name": cmp.Or(gateway.Get("name").Text(), "traefik-gateway"), "namespace": gateway.Get("namespace").Text(),
				"annotations": gateway.Get("annotations").Peek(),
			},
			"spec": framework.Map{
				"gatewayClassName": class, "listeners": chartListeners(gateway.Get("listeners")),
				"infrastructure": gateway.Get("infrastructure").Peek(),
			},
		})
		if values.Get("gatewayClass.enabled").Peek() != false {
			manifests = append(manifests, framework.Map{
				"apiVersion": "gateway.networking.k8s.io/v1", "kind": "GatewayClass", "metadata": framework.Map{"name": class},
				"spec": framework.Map{"controllerName": "traefik.io/gateway-controller"},
			})
		}
	}
	return manifests
}

// As in Helm, the user's values are merged over the chart's default listener "web".
func chartListeners(configured framework.Field) (listeners []framework.Map) {
	byName := map[string]framework.Map{"web": {"port": 8000, "protocol": "HTTP"}}
	for _, name := range configured.Keys() {
		if !configured.Key(name).Exists() { // In Helm, a null value removes the default.
			delete(byName, name)
			continue
		}
		if byName[name] == nil {
			byName[name] = framework.Map{}
		}
		maps.Copy(byName[name], framework.ToMap(configured.Key(name).Peek()))
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		values := byName[name]
		listener := framework.Map{"name": name, "port": values["port"], "protocol": values["protocol"]}
		if values["hostname"] != "" {
			listener["hostname"] = values["hostname"]
		}
		switch policy := values["namespacePolicy"].(type) {
		case string: // in older charts
			listener["allowedRoutes"] = framework.Map{"namespaces": framework.Map{"from": policy}}
		case framework.Map:
			listener["allowedRoutes"] = framework.Map{"namespaces": policy}
		}
		if values["mode"] != nil || values["certificateRefs"] != nil {
			listener["tls"] = framework.Map{"mode": values["mode"], "certificateRefs": values["certificateRefs"]}
		}
		listeners = append(listeners, listener)
	}
	return listeners
}
