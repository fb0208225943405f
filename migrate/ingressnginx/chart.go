package ingressnginx

import (
	"cmp"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// chart derives the Kubernetes objects that the official Helm chart of ingress-nginx would create from a release's values. It covers
// only the parts that a migration reads, and does not run Helm.
type chart struct {
	framework.Release
	namespace string
	// fullName is the prefix of all object names. controllerName names the controller's workload, ConfigMap and Service.
	fullName, controllerName string
	// defaults replace those of the official chart, by dotted path.
	defaults map[string]string
}

// chartVersionPattern matches the chart versions from 4.10 on, whose numbers follow the controller's. For example, it captures "12.1"
// from 4.12.1, and that chart installs the controller v1.12.1.
var chartVersionPattern = lazyregexp.New(`^v?4\.([1-9]\d\.\d+)$`)

func newChart(r framework.Release) *chart {
	c := &chart{Release: r}
	if r.Name == rke2Chart {
		c.defaults = rke2Defaults()
	}
	c.namespace = c.valueOr("namespaceOverride", r.Namespace)
	// As in the chart, the release "edge" gives "edge-ingress-nginx", while the release "ingress-nginx" keeps its name.
	c.fullName = r.Name
	if name := c.valueOr("nameOverride", "ingress-nginx"); !strings.Contains(r.Name, name) {
		c.fullName += "-" + name
	}
	c.fullName = truncateName(c.valueOr("fullnameOverride", c.fullName))
	c.controllerName = truncateName(c.fullName + "-" + c.valueOr("controller.name", "controller"))
	return c
}

// truncateName shortens a name to the maximum length of a DNS label, as the chart does.
func truncateName(name string) string {
	const maxLength = 63
	return strings.TrimSuffix(name[:min(len(name), maxLength)], "-")
}

func formatValue(f framework.Field) string {
	if !f.Exists() {
		return ""
	}
	if text, isText := f.Peek().(string); isText {
		return text
	}
	return report.CompactJSON(f.Peek())
}

func formatValueMap(f framework.Field) map[string]string {
	texts := map[string]string{}
	for _, key := range f.Keys() {
		texts[key] = formatValue(f.Key(key))
	}
	return texts
}

func (c *chart) valueOr(path, fallback string) string {
	return cmp.Or(formatValue(c.Values.Get(path)), c.defaults[path], fallback)
}

func (c *chart) isEnabled(path string) bool { return c.valueOr(path, "") == "true" }

func (c *chart) isDisabled(path string) bool { return c.valueOr(path, "") == "false" }

// Text that is no number stays a string, so that it is reported later as a mistake in the object that contains it.
func intOrString(text string) any {
	if n, err := strconv.Atoi(text); err == nil {
		return n
	}
	return text
}

func (c *chart) ingressClass() string { return c.valueOr("controller.ingressClass", defaultClass) }

func (c *chart) controllerClass() string {
	return c.valueOr("controller.ingressClassResource.controllerValue", defaultController)
}

func (c *chart) labels() framework.Map {
	return framework.Map{
		"app.kubernetes.io/name":      c.valueOr("nameOverride", "ingress-nginx"),
		"app.kubernetes.io/instance":  c.Name,
		"app.kubernetes.io/component": "controller",
	}
}

func (c *chart) newManifest(apiVersion, kind, name string, annotations map[string]string, body framework.Map) framework.Map {
	manifest := framework.Map{"apiVersion": apiVersion, "kind": kind}
	metadata := framework.Map{"name": name, "annotations": annotations}
	if kind != "IngressClass" && kind != "ValidatingWebhookConfiguration" { // These two kinds are cluster-scoped.
		metadata["namespace"] = c.namespace
	}
	manifest["metadata"] = metadata
	maps.Copy(manifest, body)
	return manifest
}

func (c *chart) manifests() []framework.Map {
	all := append(c.configMaps(), c.workload())
	all = append(all, c.services()...)
	all = append(all, c.ingressClasses()...)
	if !c.isDisabled("controller.admissionWebhooks.enabled") {
		service := c.controllerName + "-admission"
		port := framework.Map{"name": "https-webhook", "port": 443, "targetPort": "webhook"}
		hook := framework.Map{
			"name":         "validate.nginx.ingress.kubernetes.io",
			"clientConfig": framework.Map{"service": framework.Map{"namespace": c.namespace, "name": service}},
		}
		all = append(all,
			c.newManifest("v1", "Service", service, nil,
				framework.Map{"spec": framework.Map{"selector": c.labels(), "ports": []framework.Map{port}}}),
			c.newManifest("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", c.fullName+"-admission", nil,
				framework.Map{"webhooks": []framework.Map{hook}}))
	}
	return all
}

func (c *chart) configMaps() (all []framework.Map) {
	add := func(name string, data map[string]string) {
		all = append(all, c.newManifest("v1", "ConfigMap", name, nil, framework.Map{"data": data}))
	}
	settings := map[string]string{}
	if allow := c.valueOr("controller.allowSnippetAnnotations", ""); allow != "" {
		settings["allow-snippet-annotations"] = allow
	}
	for _, headerOption := range []struct{ chartValue, setting, suffix string }{
		{"controller.addHeaders", "add-headers", "-custom-add-headers"},
		{"controller.proxySetHeaders", "proxy-set-headers", "-custom-proxy-headers"},
	} {
		if headers := formatValueMap(c.Values.Get(headerOption.chartValue)); len(headers) > 0 {
			settings[headerOption.setting] = c.namespace + "/" + c.fullName + headerOption.suffix
			add(c.fullName+headerOption.suffix, headers)
		}
	}
	maps.Copy(settings, formatValueMap(c.Values.Get("controller.config")))
	add(c.controllerName, settings)
	for _, protocol := range []string{"tcp", "udp"} {
		if services := formatValueMap(c.Values.Key(protocol)); len(services) > 0 {
			add(c.fullName+"-"+protocol, services)
		}
	}
	return all
}

func (c *chart) args() []string {
	args := []string{"/" + controllerBinary}
	addFlag := func(name, value string) { args = append(args, "--"+name+"="+value) }
	addFlag("controller-class", c.controllerClass())
	addFlag("ingress-class", c.ingressClass())
	addFlag("election-id", c.valueOr("controller.electionID", c.fullName+"-leader"))
	addFlag("configmap", c.valueOr("controller.configMapNamespace", c.namespace)+"/"+c.controllerName)
	if !c.isDisabled("controller.publishService.enabled") && !c.isDisabled("controller.service.enabled") {
		service := c.valueOr("controller.publishService.pathOverride", c.namespace+"/"+c.controllerName)
		if c.isDisabled("controller.service.external.enabled") { // only the internal Service exists
			service += "-internal"
		}
		addFlag("publish-service", service)
	}
	if c.isEnabled("defaultBackend.enabled") {
		addFlag("default-backend-service", c.namespace+"/"+truncateName(c.fullName+"-"+c.valueOr("defaultBackend.name", "defaultbackend")))
	}
	for _, protocol := range []string{"tcp", "udp"} {
		if len(c.Values.Key(protocol).Keys()) > 0 {
			namespace := c.valueOr("controller."+protocol+".configMapNamespace", c.namespace)
			addFlag(protocol+"-services-configmap", namespace+"/"+c.fullName+"-"+protocol)
		}
	}
	if c.isEnabled("controller.scope.enabled") {
		addFlag("watch-namespace", c.valueOr("controller.scope.namespace", c.namespace))
	} else if selector := c.valueOr("controller.scope.namespaceSelector", ""); selector != "" {
		addFlag("watch-namespace-selector", selector)
	}
	if !c.isDisabled("controller.admissionWebhooks.enabled") {
		addFlag("validating-webhook", ":"+c.valueOr("controller.admissionWebhooks.port", "8443"))
	}
	for _, option := range []struct{ chartValue, flag string }{
		{"ingressClassByName", "ingress-class-by-name"},
		{"watchIngressWithoutClass", "watch-ingress-without-class"},
		{"enableTopologyAwareRouting", "enable-topology-aware-routing"},
	} {
		if c.isEnabled("controller." + option.chartValue) {
			addFlag(option.flag, "true")
		}
	}
	extra := c.Values.Get("controller.extraArgs")
	for _, name := range extra.Keys() {
		addFlag(name, cmp.Or(formatValue(extra.Key(name)), "true"))
	}
	return args
}

// chartPort is a port of the controller, with its number in the container, on the node and in the Services. targetPort is the
// Services' reference to the container port, by name or by number.
type chartPort struct{ name, protocol, containerPort, hostPort, servicePort, targetPort string }

func (c *chart) ports() (all []chartPort) {
	for _, standard := range []struct{ name, port string }{{"http", "80"}, {"https", "443"}} {
		name := standard.name
		defaultPort := standard.port
		all = append(all, chartPort{
			name: name, protocol: "TCP", containerPort: c.valueOr("controller.containerPort."+name, defaultPort),
			hostPort:    c.valueOr("controller.hostPort.ports."+name, defaultPort),
			servicePort: c.valueOr("controller.service.ports."+name, defaultPort),
			targetPort:  c.valueOr("controller.service.targetPorts."+name, name),
		})
	}
	for _, protocol := range []string{"tcp", "udp"} {
		for _, port := range c.Values.Key(protocol).Keys() {
			name := port + "-" + protocol
			all = append(all, chartPort{
				name: name, protocol: strings.ToUpper(protocol), containerPort: port, hostPort: port, servicePort: port, targetPort: name,
			})
		}
	}
	return all
}

func (c *chart) controllerImage() string {
	const image = "ingress-nginx/controller"
	if tag := c.valueOr("controller.image.tag", ""); tag != "" {
		return image + ":" + tag
	}
	if found := chartVersionPattern.FindStringSubmatch(c.Version); found != nil {
		return fmt.Sprintf("%s:v1.%s", image, found[1])
	}
	return image
}

func (c *chart) controllerContainer() framework.Map {
	ports := []framework.Map{{"name": "webhook", "containerPort": intOrString(c.valueOr("controller.admissionWebhooks.port", "8443"))}}
	for _, p := range c.ports() {
		port := framework.Map{"name": p.name, "protocol": p.protocol, "containerPort": intOrString(p.containerPort)}
		if c.isEnabled("controller.hostPort.enabled") {
			port["hostPort"] = intOrString(p.hostPort)
		}
		ports = append(ports, port)
	}
	env := []any{framework.Map{"name": "POD_NAMESPACE", "value": c.namespace}}
	for _, variable := range c.Values.Get("controller.extraEnvs").Items() {
		env = append(env, variable.Peek())
	}
	mounts := c.Values.Get("controller.extraVolumeMounts").Peek()
	// Mount the custom nginx template, so that the migration warns that it is not carried over.
	if c.valueOr("controller.customTemplate.configMapName", "") != "" {
		extraMounts, _ := mounts.([]any)
		mounts = append(extraMounts, framework.Map{"name": "template", "mountPath": "/etc/nginx/template"})
	}
	return framework.Map{
		"name": "controller", "image": c.controllerImage(), "args": c.args(), "ports": ports, "env": env, "volumeMounts": mounts,
	}
}

func (c *chart) workload() framework.Map {
	containers := []any{c.controllerContainer()}
	for _, sidecar := range c.Values.Get("controller.extraContainers").Items() {
		containers = append(containers, sidecar.Peek())
	}
	labels := c.labels()
	for name, value := range formatValueMap(c.Values.Get("controller.podLabels")) {
		labels[name] = value
	}
	pod := framework.Map{"hostNetwork": c.isEnabled("controller.hostNetwork"), "containers": containers}
	spec := framework.Map{
		"replicas": intOrString(c.valueOr("controller.replicaCount", "1")),
		"template": framework.Map{"metadata": framework.Map{"labels": labels}, "spec": pod},
	}
	kind := "Deployment"
	if c.valueOr("controller.kind", kind) == "DaemonSet" {
		kind = "DaemonSet"
	}
	return c.newManifest("apps/v1", kind, c.controllerName, nil, framework.Map{"spec": spec})
}

func (c *chart) services() (all []framework.Map) {
	if c.isDisabled("controller.service.enabled") {
		return nil
	}
	if !c.isDisabled("controller.service.external.enabled") {
		all = append(all, c.service(c.controllerName, "controller.service"))
	}
	if c.isEnabled("controller.service.internal.enabled") {
		all = append(all, c.service(c.controllerName+"-internal", "controller.service.internal"))
	}
	return all
}

func (c *chart) service(name, path string) framework.Map {
	var ports []framework.Map
	for _, p := range c.ports() {
		isDisabledHTTP := p.name == "http" && c.isDisabled("controller.service.enableHttp")
		isDisabledHTTPS := p.name == "https" && c.isDisabled("controller.service.enableHttps")
		if isDisabledHTTP || isDisabledHTTPS {
			continue
		}
		port := framework.Map{"name": p.name, "protocol": p.protocol, "port": intOrString(p.servicePort), "targetPort": intOrString(p.targetPort)}
		if nodePort := c.valueOr(path+".nodePorts."+p.name, ""); nodePort != "" {
			port["nodePort"] = intOrString(nodePort)
		}
		ports = append(ports, port)
	}
	serviceType := c.valueOr(path+".type", c.valueOr("controller.service.type", "LoadBalancer"))
	spec := framework.Map{"type": serviceType, "selector": c.labels(), "ports": ports}
	for key := range strings.FieldsSeq("externalIPs externalTrafficPolicy loadBalancerClass loadBalancerIP loadBalancerSourceRanges") {
		if value := c.Values.Get(path).Key(key).Peek(); value != nil && value != "" {
			spec[key] = value
		}
	}
	return c.newManifest("v1", "Service", name, formatValueMap(c.Values.Get(path+".annotations")), framework.Map{"spec": spec})
}

func (c *chart) ingressClasses() (all []framework.Map) {
	const path = "controller.ingressClassResource"
	if c.isDisabled(path + ".enabled") {
		return nil
	}
	body := framework.Map{"spec": framework.Map{"controller": c.controllerClass()}}
	annotations := map[string]string{}
	if c.isEnabled(path + ".default") {
		annotations["ingressclass.kubernetes.io/is-default-class"] = "true"
	}
	all = append(all, c.newManifest("networking.k8s.io/v1", "IngressClass", c.valueOr(path+".name", defaultClass), annotations, body))
	for _, alias := range c.Values.Get(path + ".aliases").Items() {
		all = append(all, c.newManifest("networking.k8s.io/v1", "IngressClass", formatValue(alias), nil, body))
	}
	return all
}
