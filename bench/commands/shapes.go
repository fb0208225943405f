package main

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
)

// shape is a site or a repository that can be written in any size. Both fields map the paths of files to their text.
type shape struct {
	name   string
	shared map[string]string
	// perRoute is written once for each route, with the placeholders of expand. Texts for the same path are joined.
	perRoute map[string]string
	// perTeam is written once for each team, into one file.
	perTeam string
	// maxServed is the largest size that headgate accepts in full, or 0 if there is no such limit. A larger site would add the work of
	// reporting each refused route.
	maxServed int
}

func (s shape) sizesUpTo(routes int) []int {
	routes = min(routes, cmp.Or(s.maxServed, routes))
	return []int{routes / 100, routes / 10, routes}
}

// inFiles returns a shape that keeps 1,000 routes in a file.
func inFiles(name, shared string, perRoute ...string) shape {
	return shape{name: name, shared: map[string]string{"shared.yaml": shared},
		perRoute: map[string]string{"part<part>.yaml": strings.Join(perRoute, "")}}
}

const routesPerTeam, routesPerFile = 20, 1000

func expand(text string, route int) string {
	return strings.NewReplacer(
		"<n>", fmt.Sprint(route), "<team>", fmt.Sprint("team", route/routesPerTeam), "<part>", fmt.Sprint(route/routesPerFile),
		"<ip>", fmt.Sprintf("10.2.%d.%d", route/250, route%250+1), "<port>", fmt.Sprint(1024+route),
	).Replace(text)
}

func (s shape) write(dir string, routes int) error {
	parts := map[string][]string{}
	for path, text := range s.shared {
		parts[path] = []string{text}
	}
	for route := range routes {
		if s.perTeam != "" && route%routesPerTeam == 0 {
			parts["teams.yaml"] = append(parts["teams.yaml"], expand(s.perTeam, route))
		}
		for path, text := range s.perRoute {
			path = expand(path, route)
			parts[path] = append(parts[path], expand(text, route))
		}
	}
	for path, texts := range parts {
		path = filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return fmt.Errorf("write the site %s: %w", s.name, err)
		}
		if err := os.WriteFile(path, []byte(strings.Join(texts, "")), 0o600); err != nil {
			return fmt.Errorf("write the site %s: %w", s.name, err)
		}
	}
	return nil
}

func object(apiVersion, kind, metadata, rest string) string {
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {%s}\n%s\n", apiVersion, kind, metadata, rest)
}

const (
	gatewayAPI = "gateway.networking.k8s.io/v1"
	// ownName is the metadata of an object that belongs to one route, and sharedName that of one which all routes use.
	ownName    = "name: app<n>, namespace: <team>"
	sharedName = "name: app0, namespace: team0"
	ownHost    = "app<n>.test"
)

func ingressClass(name, controller string) string {
	return object("networking.k8s.io/v1", "IngressClass", "name: "+name, "spec: {controller: "+controller+"}")
}

func service(metadata string) string {
	return object("v1", "Service", metadata, "spec: {ports: [{port: 80}]}")
}

func endpoints() string {
	return object("discovery.k8s.io/v1", "EndpointSlice", ownName+", labels: {kubernetes.io/service-name: app<n>}",
		"addressType: IPv4\nports: [{port: 8080}]\nendpoints: [{addresses: [<ip>]}]")
}

func ingress(metadata, class, host, path, backend string) string {
	return object("networking.k8s.io/v1", "Ingress", metadata, fmt.Sprintf("spec: {ingressClassName: %s, rules: [{host: %s, "+
		"http: {paths: [{path: %s, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}]}}]}", class, host, path, backend))
}

func ownIngress(class, annotations string) string {
	return ingress(ownName+", annotations: {"+annotations+"}", class, ownHost, "/", "app<n>")
}

func gateway(controller string) string {
	return object(gatewayAPI, "GatewayClass", "name: edge", "spec: {controllerName: "+controller+"}") +
		object(gatewayAPI, "Gateway", "name: public, namespace: edge",
			"spec: {gatewayClassName: edge, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}")
}

func httpRoute(metadata, host, path, backend string) string {
	return object(gatewayAPI, "HTTPRoute", metadata, fmt.Sprintf("spec: {parentRefs: [{name: public, namespace: edge}], hostnames: [%s], "+
		"rules: [{matches: [{path: {value: %s}}], backendRefs: [{name: %s, port: 80}]}]}", host, path, backend))
}

// servedShapes are the sites that a daemon serves. In each, app0.test/p0 is a URL and team0/app0 a Service.
func servedShapes() []shape {
	const controller, inTeam0 = "headgate.io/ingress", "name: app<n>, namespace: team0"
	class, backend := ingressClass("headgate", controller), service(ownName)+endpoints()
	oneHost := inFiles("one_host", class+service(sharedName), ingress(inTeam0, "headgate", "app0.test", "/p<n>", "app0"))
	oneHost.maxServed = 8000 // Further Ingresses would exceed the namespace's share of the host.
	return []shape{
		inFiles("hosts", class, ownIngress("headgate", ""), backend),
		oneHost,
		inFiles("httproutes", class+gateway(controller), httpRoute(ownName, ownHost, "/", "app<n>"), backend),
		inFiles("httproutes_one_host", class+gateway(controller)+service(sharedName), httpRoute(inTeam0, "app0.test", "/p<n>", "app0")),
		inFiles("policies", class, ownIngress("headgate", "headgate.io/policies: app<n>"), backend,
			object("headgate.io/v1alpha1", "EdgePolicy", ownName, "spec: {clients: {allow: [<ip>/32]}}")),
		inFiles("warnings", class, ownIngress("headgate", "nginx.ingress.kubernetes.io/no-such-annotation: x"), service(ownName)),
	}
}

// fileJob is a command that reads a shape from the folder "site", and needs no daemon.
type fileJob struct {
	shape
	line string
	// routesPerUnit scales the size down, where each unit of the shape is a kustomization that stands for a whole application.
	routesPerUnit int
}

func repositories() []fileJob {
	const lint, routesPerOverlay = "lint site", 20
	overlays := func(name, kind, hostField, base string) fileJob {
		return fileJob{line: lint, routesPerUnit: routesPerOverlay, shape: shape{
			name:   name,
			shared: map[string]string{"base/kustomization.yaml": "resources: [app.yaml]\n", "base/app.yaml": base + service(sharedName)},
			perRoute: map[string]string{"tenants/t<n>/kustomization.yaml": fmt.Sprintf("resources: [../../base]\nnamespace: t<n>\n"+
				`patches: [{target: {kind: %s}, patch: '[{"op": "replace", "path": %q, "value": %q}]'}]`, kind, hostField, ownHost)},
		}}
	}
	hosts := servedShapes()[0]
	smallFiles := shape{name: "small_files", shared: hosts.shared, perRoute: map[string]string{}}
	for text := range maps.Values(hosts.perRoute) {
		smallFiles.perRoute["<team>/app<n>.yaml"] = text
	}
	return []fileJob{
		overlays("overlays", "Ingress", "/spec/rules/0/host", ingress(sharedName, "headgate", "app.test", "/", "app0")),
		overlays("overlays_httproutes", "HTTPRoute", "/spec/hostnames/0", httpRoute(sharedName, "app.test", "/", "app0")),
		{shape: smallFiles, line: lint, routesPerUnit: 1},
	}
}

func conversions() []fileJob {
	deployment := func(image, args string) string {
		return object("apps/v1", "Deployment", "name: controller, namespace: edge", "spec: {template: {metadata: {labels: {app: edge}}, "+
			"spec: {containers: [{name: controller, image: '"+image+"', args: ["+args+"]}]}}}")
	}
	convert := func(product, shared string, perRoute ...string) fileJob {
		return fileJob{shape: inFiles(product, shared, append(perRoute, service(ownName))...),
			line: "migrate " + product + " site --out out --force" + findings, routesPerUnit: 1}
	}
	inOneFile := func(product, shared, perRoute string) fileJob {
		return fileJob{line: "migrate " + product + " site/all" + findings, routesPerUnit: 1,
			shape: shape{name: product, shared: map[string]string{"all": shared}, perRoute: map[string]string{"all": perRoute}}}
	}
	allowList := ownIngress("nginx", "nginx.ingress.kubernetes.io/whitelist-source-range: <ip>/32")
	keepalived := inOneFile("keepalived", "vrrp_instance a {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.10\n}\n}\n",
		"virtual_server 192.0.2.10 <port> {\nreal_server <ip> 80 {\n}\n}\n")
	keepalived.routesPerUnit = 2 // The command refuses files above 1 MiB.
	inPlace := func(name string, perRoute ...string) fileJob {
		job := convert("kong", deployment("kong:3.8", ""), perRoute...)
		job.name, job.line = name, "migrate kong site --in-place --out out --force"+findings
		return job
	}
	withPlugin := ownIngress("kong", "konghq.com/plugins: app<n>") +
		object("configuration.konghq.com/v1", "KongPlugin", ownName, "plugin: ip-restriction\nconfig: {allow: [<ip>/32]}")
	renamed := func(name string, job fileJob) fileJob {
		job.name = name
		return job
	}
	envoyGateway := func(route string) fileJob {
		return convert("envoy-gateway", gateway("gateway.envoyproxy.io/gatewayclass-controller"), route,
			object("gateway.envoyproxy.io/v1alpha1", "SecurityPolicy", ownName,
				"spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: app<n>}], "+
					"authorization: {defaultAction: Deny, rules: [{action: Allow, principal: {clientCIDRs: [<ip>/32]}}]}}"))
	}
	ownRoute := httpRoute(ownName, ownHost, "/", "app<n>")
	gatewayPerTeam := envoyGateway(strings.Replace(ownRoute, "name: public, namespace: edge", "name: own", 1))
	gatewayPerTeam.perTeam = object(gatewayAPI, "Gateway", "name: own, namespace: <team>",
		"spec: {gatewayClassName: edge, listeners: [{name: http, port: 80, protocol: HTTP}]}")
	contour := func(moreFields string) fileJob {
		return convert("contour", deployment("projectcontour/contour:v1.30.0", "serve"), object("projectcontour.io/v1", "HTTPProxy", ownName,
			"spec: {virtualhost: {fqdn: "+ownHost+moreFields+"}, routes: [{services: [{name: app<n>, port: 80}]}]}"))
	}
	return []fileJob{
		inPlace("in_place", ownIngress("kong", "")),
		inPlace("in_place_one_host", ingress(ownName, "kong", "app0.test", "/p<n>", "app<n>")),
		inPlace("in_place_policies", withPlugin),
		convert("ingress-nginx", deployment("ingress-nginx/controller:v1.12.0", "/nginx-ingress-controller")+
			ingressClass("nginx", "k8s.io/ingress-nginx"), allowList),
		convert("traefik", deployment("traefik:v3.3", "'--entrypoints.web.address=:80', --providers.kubernetescrd"),
			object("traefik.io/v1alpha1", "Middleware", ownName, "spec: {ipAllowList: {sourceRange: [<ip>/32]}}"),
			object("traefik.io/v1alpha1", "IngressRoute", ownName, "spec: {entryPoints: [web], routes: [{kind: Rule, "+
				"match: 'Host(`"+ownHost+"`)', middlewares: [{name: app<n>}], services: [{name: app<n>, port: 80}]}]}")),
		convert("kong", deployment("kong:3.8", ""), withPlugin),
		envoyGateway(ownRoute),
		renamed("gateway_per_team", gatewayPerTeam),
		contour(""),
		renamed("contour_tls", contour(", tls: {secretName: app<n>}")),
		convert("nginx-inc", deployment("nginx/nginx-ingress:4.0.0", ""), object("k8s.nginx.org/v1", "VirtualServer", ownName,
			"spec: {host: "+ownHost+", upstreams: [{name: web, service: app<n>, port: 80}], routes: [{path: /, action: {pass: web}}]}")),
		inOneFile("ingress", "", allowList+service(ownName)),
		inOneFile("metallb", object("metallb.io/v1beta1", "L2Advertisement", "name: all, namespace: metallb-system", "spec: {}")+
			object("metallb.io/v1beta1", "IPAddressPool", "name: all, namespace: metallb-system", "spec: {addresses: [10.2.0.0/16]}"),
			object("v1", "Service", ownName, "spec: {type: LoadBalancer, ports: [{port: 80}]}\nstatus: {loadBalancer: {ingress: [{ip: <ip>}]}}")),
		keepalived,
	}
}
