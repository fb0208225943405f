package ingressnginx

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"strings"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// chart derives the Kubernetes objects that the official Helm chart of ingress-nginx would create from a release's values. It covers
// only the parts that a migration reads, and does not run Helm.
type chart struct {
	framework.Release
	namespace string
	// fullName is the prefix of all object names. controllerName names the controller's workload, ConfigMap and Service.
	fullName, name string
}

// Since version 4.10, version 4.N.P of the chart installs version 1.N of the controller.
var chartVersion = regexp.MustCompile(`^v?4\.([1-9]\d\.\d+)$`)

func newChart(r framework.Release) *chart {
	c := &chart{Release: r}
	c.namespace = c.text("namespaceOverride", r.Namespace)
	c.fullName = r.Name
	if name := c.text("nameOverride", "ingress-nginx"); !strings.Contains(r.Name, name) {
		c.fullName += "-" + name
	}
	c.fullName = asLabel(c.text("fullnameOverride", c.fullName))
	c.name = asLabel(c.fullName + "-" + c.text("controller.name", "controller"))
	return c
}

// truncateName shortens a name to the maximum length of a DNS label, as the chart does.
func asLabel(name string) string {
	const longest = 63
	return strings.TrimSuffix(name[:min(len(name), longest)], "-")
}

// formatValue converts a Helm value to a string, as a Helm template would. A missing value becomes "".
func textOf(f framework.Field) string {
	if text, isText := f.Peek().(string); isText || !f.Exists() {
		return text
	}
	return report.Compact(f.Peek())
}

func textsOf(f framework.Field) map[string]string {
	texts := map[string]string{}
	for _, key := range f.Keys() {
		texts[key] = textOf(f.Key(key))
	}
	return texts
}

// valueOr returns the Helm value at a dotted path, such as "controller.name", or fallback if that value is missing or empty.
func (c *chart) text(path, byDefault string) string {
	return cmp.Or(textOf(c.Values.Get(path)), byDefault)
}

// isEnabled and isDisabled report whether a value is explicitly set to true or to false. Both return false for a missing value, so
// !isDisabled tests an option that is on by default.
func (c *chart) on(path string) bool  { return c.text(path, "") == "true" }
func (c *chart) off(path string) bool { return c.text(path, "") == "false" }

// intOrString converts text to an int if possible. Any other text stays a string, so that an invalid number is reported later as a
// mistake in the object that contains it.
func number(text string) any {
	if n, err := strconv.Atoi(text); err == nil {
		return n
	}
	return text
}

func (c *chart) class() string { return c.text("controller.ingressClass", defaultClass) }

func (c *chart) controllerClass() string {
	return c.text("controller.ingressClassResource.controllerValue", defaultController)
}

func (c *chart) labels() framework.Map {
	return framework.Map{
		"app.kubernetes.io/name":      c.text("nameOverride", "ingress-nginx"),
		"app.kubernetes.io/instance":  c.Name,
		"app.kubernetes.io/component": "controller",
	}
}

func (c *chart) object(apiVersion, kind, name string, annotations map[string]string, body framework.Map) framework.Map {
	manifest := framework.Map{"apiVersion": apiVersion, "kind": kind}
	metadata := framework.Map{"name": name, "annotations": annotations}
	if kind != "IngressClass" && kind != "ValidatingWebhookConfiguration" {
		metadata["namespace"] = c.namespace
	}
	manifest["metadata"] = metadata
	maps.Copy(manifest, body)
	return manifest
}

// manifests returns all objects that the chart would create and that matter to the migration.
func (c *chart) manifests() []framework.Map {
	all := append(c.configMaps(), c.workload())
	all = append(all, c.services()...)
	all = append(all, c.ingressClasses()...)
	if !c.off("controller.admissionWebhooks.enabled") {
		service := c.name + "-admission"
		port := framework.Map{"name": "https-webhook", "port": 443, "targetPort": "webhook"}
		hook := framework.Map{
			"name":         "validate.nginx.ingress.kubernetes.io",
			"clientConfig": framework.Map{"service": framework.Map{"namespace": c.namespace, "name": service}},
		}
		all = append(all,
			c.object("v1", "Service", service, nil, framework.Map{"spec": framework.Map{"selector": c.labels(), "ports": []framework.Map{port}}}),
			c.object("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", c.fullName+"-admission", nil,
				framework.Map{"webhooks": []framework.Map{hook}}))
	}
	return all
}

func (c *chart) configMaps() (all []framework.Map) {
	add := func(name string, data map[string]string) {
		all = append(all, c.object("v1", "ConfigMap", name, nil, framework.Map{"data": data}))
	}
	settings := map[string]string{}
	if allow := c.text("controller.allowSnippetAnnotations", ""); allow != "" {
		settings["allow-snippet-annotations"] = allow
	}
	for _, h := range []struct{ value, setting, suffix string }{
		{"controller.addHeaders", "add-headers", "-custom-add-headers"},
		{"controller.proxySetHeaders", "proxy-set-headers", "-custom-proxy-headers"},
	} {
		if headers := textsOf(c.Values.Get(h.value)); len(headers) > 0 {
			settings[h.setting] = c.namespace + "/" + c.fullName + h.suffix
			add(c.fullName+h.suffix, headers)
		}
	}
	maps.Copy(settings, textsOf(c.Values.Get("controller.config")))
	add(c.name, settings)
	for _, protocol := range []string{"tcp", "udp"} {
		if services := textsOf(c.Values.Key(protocol)); len(services) > 0 {
			add(c.fullName+"-"+protocol, services)
		}
	}
	return all
}

// args returns the controller's command line.
func (c *chart) args() []string {
	args := []string{"/" + program}
	flag := func(name, value string) { args = append(args, "--"+name+"="+value) }
	flag("controller-class", c.controllerClass())
	flag("ingress-class", c.class())
	flag("election-id", c.text("controller.electionID", c.fullName+"-leader"))
	flag("configmap", c.text("controller.configMapNamespace", c.namespace)+"/"+c.name)
	if !c.off("controller.publishService.enabled") && !c.off("controller.service.enabled") {
		service := c.text("controller.publishService.pathOverride", c.namespace+"/"+c.name)
		if c.off("controller.service.external.enabled") {
			service += "-internal"
		}
		flag("publish-service", service)
	}
	if c.on("defaultBackend.enabled") {
		flag("default-backend-service", c.namespace+"/"+asLabel(c.fullName+"-"+c.text("defaultBackend.name", "defaultbackend")))
	}
	for _, protocol := range []string{"tcp", "udp"} {
		if len(c.Values.Key(protocol).Keys()) > 0 {
			namespace := c.text("controller."+protocol+".configMapNamespace", c.namespace)
			flag(protocol+"-services-configmap", namespace+"/"+c.fullName+"-"+protocol)
		}
	}
	if c.on("controller.scope.enabled") {
		flag("watch-namespace", c.text("controller.scope.namespace", c.namespace))
	} else if selector := c.text("controller.scope.namespaceSelector", ""); selector != "" {
		flag("watch-namespace-selector", selector)
	}
	if !c.off("controller.admissionWebhooks.enabled") {
		flag("validating-webhook", ":"+c.text("controller.admissionWebhooks.port", "8443"))
	}
	for _, pair := range [][2]string{
		{"ingressClassByName", "ingress-class-by-name"},
		{"watchIngressWithoutClass", "watch-ingress-without-class"},
		{"enableTopologyAwareRouting", "enable-topology-aware-routing"},
	} {
		if c.on("controller." + pair[0]) {
			flag(pair[1], "true")
		}
	}
	extra := c.Values.Get("controller.extraArgs")
	for _, name := range extra.Keys() {
		flag(name, cmp.Or(textOf(extra.Key(name)), "true"))
	}
	return args
}

// chartPort is a port of the controller, with its number in the container, on the node and in the Services. targetPort is the
// Services' reference to the container port, by name or by number.
type chartPort struct{ name, protocol, container, host, outer, target string }

func (c *chart) ports() (all []chartPort) {
	for _, pair := range [][2]string{{"http", "80"}, {"https", "443"}} {
		name := pair[0]
		usual := pair[1]
		all = append(all, chartPort{
			name: name, protocol: "TCP", container: c.text("controller.containerPort."+name, usual),
			host: c.text("controller.hostPort.ports."+name, usual), outer: c.text("controller.service.ports."+name, usual),
			target: c.text("controller.service.targetPorts."+name, name),
		})
	}
	for _, protocol := range []string{"tcp", "udp"} {
		for _, port := range c.Values.Key(protocol).Keys() {
			name := port + "-" + protocol
			all = append(all, chartPort{
				name: name, protocol: strings.ToUpper(protocol), container: port, host: port, outer: port, target: name,
			})
		}
	}
	return all
}

// workload returns the controller's Deployment or DaemonSet.
func (c *chart) workload() framework.Map {
	ports := []framework.Map{{"name": "webhook", "containerPort": number(c.text("controller.admissionWebhooks.port", "8443"))}}
	for _, p := range c.ports() {
		port := framework.Map{"name": p.name, "protocol": p.protocol, "containerPort": number(p.container)}
		if c.on("controller.hostPort.enabled") {
			port["hostPort"] = number(p.host)
		}
		ports = append(ports, port)
	}
	image := "ingress-nginx/controller"
	if tag := c.text("controller.image.tag", ""); tag != "" {
		image += ":" + tag
	} else if found := chartVersion.FindStringSubmatch(c.Version); found != nil {
		image += fmt.Sprintf(":v1.%s", found[1])
	}
	env := []any{framework.Map{"name": "POD_NAMESPACE", "value": c.namespace}}
	for _, variable := range c.Values.Get("controller.extraEnvs").Items() {
		env = append(env, variable.Peek())
	}
	containers := []any{framework.Map{
		"name": "controller", "image": image, "args": c.args(), "ports": ports, "env": env,
		"volumeMounts": c.Values.Get("controller.extraVolumeMounts").Peek(),
	}}
	if c.text("controller.customTemplate.configMapName", "") != "" {
		container, _ := containers[0].(framework.Map)
		mounts, _ := container["volumeMounts"].([]any)
		container["volumeMounts"] = append(mounts, framework.Map{"name": "template", "mountPath": "/etc/nginx/template"})
	}
	for _, sidecar := range c.Values.Get("controller.extraContainers").Items() {
		containers = append(containers, sidecar.Peek())
	}
	labels := c.labels()
	for name, value := range textsOf(c.Values.Get("controller.podLabels")) {
		labels[name] = value
	}
	pod := framework.Map{"hostNetwork": c.on("controller.hostNetwork"), "containers": containers}
	spec := framework.Map{
		"replicas": number(c.text("controller.replicaCount", "1")),
		"template": framework.Map{"metadata": framework.Map{"labels": labels}, "spec": pod},
	}
	kind := "Deployment"
	if c.text("controller.kind", kind) == "DaemonSet" {
		kind = "DaemonSet"
	}
	return c.object("apps/v1", kind, c.name, nil, framework.Map{"spec": spec})
}

func (c *chart) services() (all []framework.Map) {
	if c.off("controller.service.enabled") {
		return nil
	}
	if !c.off("controller.service.external.enabled") {
		all = append(all, c.service(c.name, "controller.service"))
	}
	if c.on("controller.service.internal.enabled") {
		all = append(all, c.service(c.name+"-internal", "controller.service.internal"))
	}
	return all
}

// service builds a Service from the Helm values below path, for example "controller.service.internal".
func (c *chart) service(name, path string) framework.Map {
	var ports []framework.Map
	for _, p := range c.ports() {
		if p.name == "http" && c.off("controller.service.enableHttp") || p.name == "https" && c.off("controller.service.enableHttps") {
			continue
		}
		port := framework.Map{"name": p.name, "protocol": p.protocol, "port": number(p.outer), "targetPort": number(p.target)}
		if nodePort := c.text(path+".nodePorts."+p.name, ""); nodePort != "" {
			port["nodePort"] = number(nodePort)
		}
		ports = append(ports, port)
	}
	serviceType := c.text(path+".type", c.text("controller.service.type", "LoadBalancer"))
	spec := framework.Map{"type": serviceType, "selector": c.labels(), "ports": ports}
	for _, key := range strings.Fields("externalIPs externalTrafficPolicy loadBalancerClass loadBalancerIP loadBalancerSourceRanges") {
		if value := c.Values.Get(path).Key(key).Peek(); value != nil && value != "" {
			spec[key] = value
		}
	}
	return c.object("v1", "Service", name, textsOf(c.Values.Get(path+".annotations")), framework.Map{"spec": spec})
}

func (c *chart) ingressClasses() (all []framework.Map) {
	const path = "controller.ingressClassResource"
	if c.off(path + ".enabled") {
		return nil
	}
	body := framework.Map{"spec": framework.Map{"controller": c.controllerClass()}}
	annotations := map[string]string{}
	if c.on(path + ".default") {
		annotations["ingressclass.kubernetes.io/is-default-class"] = "true"
	}
	all = append(all, c.object("networking.k8s.io/v1", "IngressClass", c.text(path+".name", defaultClass), annotations, body))
	for _, alias := range c.Values.Get(path + ".aliases").Items() {
		all = append(all, c.object("networking.k8s.io/v1", "IngressClass", textOf(alias), nil, body))
	}
	return all
}
