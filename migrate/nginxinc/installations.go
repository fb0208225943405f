package nginxinc

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// This file finds the installations of the NGINX Ingress Controller in a cluster. Each has its own ingress class, ConfigMap and
// address. Their routes must stay separate, because an installation may be meant for internal clients only.

const defaultClass = "nginx"

var typicalValues = lazyregexp.New(
	`^controller\.(nginxplus|enableCustomResources|enableSnippets|globalConfiguration|appprotect|config\.entries)\b`)

func (c *converter) findInstallations() {
	c.configEntriesByClass, c.wildcardSecretByClass = map[string]framework.Field{}, map[string]snapshot.Key{}
	for _, values := range c.Values() {
		// Older charts write "ingressClass: web", and newer charts "ingressClass: {name: web}".
		classInOlderChart, _ := values.Get("controller.ingressClass").Peek().(string)
		class := cmp.Or(classInOlderChart, values.Get("controller.ingressClass.name").Text(), defaultClass)
		c.configEntriesByClass[class] = c.helmConfigEntries(values)
		c.setWildcardSecret(class, values.Object().Namespace, values.Get("controller.wildcardTLS.secret").Text())
		if len(c.Workloads()) == 0 {
			setting := func(path string) framework.Setting {
				return framework.Setting{Value: values.Get(path).Text(), From: values.Get(path)}
			}
			c.addInstallation(values, class, setting("controller.watchNamespace"), setting("controller.watchNamespaceLabel"))
		}
		c.AddBalancer("", values.Get("controller.service"))
		c.ChartExposure(values, values.Get("controller.service"))
	}
	for _, workload := range c.Workloads() {
		c.ReadExposure(workload)
		for _, container := range workload.Get("spec.template.spec.containers").Items() {
			if image := container.Get("image").Text(); strings.Contains(image, "ingress") {
				c.readFlags(container.Get("args"))
			}
		}
	}
	c.useStandardConfigMap()
	for _, object := range slices.Concat(c.Ingresses(), c.Objects(kindVirtualServer), c.Objects(kindTransport)) {
		if class := framework.ClassOf(object); class != "" && !slices.Contains(c.classes, class) {
			c.classes = append(c.classes, class)
		}
		// If there are several controllers, and none has the object's class, it is unclear which ConfigMap applies. So the object fails closed.
		_, known := c.configEntriesByClass[classOrDefault(object)]
		if len(c.configEntriesByClass) > 1 && !known {
			object.Get("metadata.name").
				FailClosed("there are several controllers, and it is unknown whose ConfigMap applies to this object; " +
					"set spec.ingressClassName to the class of one of them")
		}
	}
}

// useStandardConfigMap falls back to the ConfigMap nginx-config if there is at most one controller, and its ConfigMap is still unknown.
// It does nothing for a live cluster, where the controller's flags would have named the ConfigMap.
func (c *converter) useStandardConfigMap() {
	if len(c.configEntriesByClass) > 1 || c.RunsInCluster() {
		return
	}
	class := defaultClass
	if classes := slices.Collect(maps.Keys(c.configEntriesByClass)); len(classes) == 1 {
		class = classes[0]
	}
	// An application may also store the files of its own nginx in a ConfigMap named nginx-config. Skip such a ConfigMap, which is recognized
	// by keys such as "nginx.conf".
	isFile := func(key string) bool { return strings.Contains(key, ".") }
	for _, configMap := range c.Objects("ConfigMap") {
		data := configMap.Get("data")
		isControllerConfig := configMap.Name == "nginx-config" && !slices.ContainsFunc(data.Keys(), isFile)
		if isControllerConfig && !c.configEntriesByClass[class].Exists() {
			c.configEntriesByClass[class] = data
		}
	}
}

func (c *converter) helmConfigEntries(values framework.Field) framework.Field {
	custom := values.Get("controller.customConfigMap")
	if custom.Text() == "" || c.RunsInCluster() { // In a live cluster, readFlags finds the custom ConfigMap.
		return values.Get("controller.config.entries")
	}
	candidates := slices.DeleteFunc(c.Objects("ConfigMap"), func(object *framework.Object) bool { return object.Name != custom.Text() })
	if len(candidates) != 1 {
		c.CloseAll(custom, "the input has %d ConfigMaps with this name, and the controller's may restrict access with snippets; "+
			"pass exactly the one that the controller uses",
			len(candidates))
		return framework.Field{}
	}
	return candidates[0].Get("data")
}

func (c *converter) addInstallation(from framework.Field, class string, namespaceNames, namespaceSelector framework.Setting) {
	scope := framework.Scope{Classes: []string{class}, Namespaces: namespaceNames.Namespaces()}
	// A Scope can only list namespaces by name, so replace the label selector by the names of the matching Namespaces.
	if selector := framework.Selector(namespaceSelector.From, namespaceSelector.Value); selector != nil {
		for _, namespace := range c.Objects("Namespace") {
			if (framework.Scope{Labels: selector}).Includes(namespace) {
				scope.Namespaces = append(scope.Namespaces, namespace.Name)
			}
		}
		if len(scope.Namespaces) == 0 { // An empty list would mean all namespaces, so set a selector that matches nothing.
			namespaceSelector.From.Differs("no Namespace of the input has this label, so no route is converted; add the Namespaces to the input")
			scope.Labels = labels.Nothing()
		}
	}
	c.AddInstallation(&framework.Installation{From: from, Scope: scope})
}

// harmlessFlag matches the controller flags that need no review. They either do not affect access control, or only enable kinds of
// objects that are checked separately.
var harmlessFlag = lazyregexp.New(`^(enable-|nginx-(status|plus|debug|reload)|log-|leader-election|ready-status|health-status|` +
	`prometheus-|service-insight|default-|tls-passthrough-port|app-protect-|agent|mgmt-|` +
	`(v|report-ingress-status|external-service|ingresslink|global-configuration|disable-ipv6|include-year|ssl-dynamic-reload|` +
	`weight-changes-dynamic-reload|watch-secret-namespace)$)`)

func (c *converter) readFlags(args framework.Field) {
	flags := framework.Flags(args)
	class := flags.Take("ingress-class").Value
	c.addInstallation(args, cmp.Or(class, defaultClass), flags.Take("watch-namespace"), flags.Take("watch-namespace-label"))
	controllerNamespace := args.Object().Namespace
	namespace, name := parseReference(controllerNamespace, flags.Take("nginx-configmaps").Value)
	c.setWildcardSecret(cmp.Or(class, defaultClass), controllerNamespace, flags.Take("wildcard-tls-secret").Value)
	c.ListUnknown(args, flags, harmlessFlag)
	if strings.HasPrefix(namespace, "$") { // a variable such as $(POD_NAMESPACE)
		namespace = controllerNamespace
	}
	if configMap := c.Find("ConfigMap", namespace, name); configMap != nil {
		class = cmp.Or(class, defaultClass)
		// Entries from Helm values may be replaced, but two different ConfigMaps for one class are a conflict.
		other := c.configEntriesByClass[class].Object()
		classHasConfigMap := other != nil && other.Kind == "ConfigMap"
		if classHasConfigMap && other != configMap {
			c.CloseAll(args, "another controller has the same class and uses %s; convert one installation at a time", other)
		}
		c.configEntriesByClass[class] = configMap.Get("data")
		return
	}
	// If the input consists of files, the named ConfigMap may exist although they lack it.
	if name != "" && !c.RunsInCluster() {
		c.CloseAll(args, "ConfigMap %s/%s is not in the input, and its snippets may restrict access; add it", namespace, name)
		return
	}
	// The controller runs without a ConfigMap. Still record its class, so that its objects do not get another controller's ConfigMap.
	if class != "" && !c.configEntriesByClass[class].Exists() {
		c.configEntriesByClass[class] = framework.Field{}
	}
}

func (c *converter) setWildcardSecret(class, controllerNamespace, reference string) {
	namespace, name := parseReference(controllerNamespace, reference)
	if strings.HasPrefix(namespace, "$") { // a variable such as $(POD_NAMESPACE)
		namespace = controllerNamespace
	}
	if name != "" {
		c.wildcardSecretByClass[class] = snapshot.Key{Namespace: namespace, Name: name}
	}
}

func classOrDefault(object *framework.Object) string {
	return cmp.Or(framework.ClassOf(object), defaultClass)
}

func (c *converter) configMapEntriesFor(object *framework.Object) framework.Field {
	return c.entriesForClass(classOrDefault(object))
}

func (c *converter) entriesForClass(wanted string) framework.Field {
	for class, entries := range c.configEntriesByClass {
		if len(c.configEntriesByClass) == 1 || class == cmp.Or(wanted, defaultClass) {
			return entries
		}
	}
	return framework.Field{}
}

func (c *converter) gatewayLabelOf(object *framework.Object) string {
	label := ""
	hasSeveralClasses := len(c.classes) > 1 || len(c.configEntriesByClass) > 1
	if class := classOrDefault(object); class != defaultClass && hasSeveralClasses {
		label = strings.TrimPrefix(class, defaultClass+"-")
	}
	return c.SeparateGateway(object, framework.ClassOf(object), label)
}

// addGatewayChecks converts the snippets (raw nginx directives) in each ConfigMap into access checks for the whole Gateway, because
// the controller applies them to every route that has no snippet of its own.
func (c *converter) addGatewayChecks() {
	for _, installation := range c.OwnInstallations() {
		class := cmp.Or(installation.Scope.Classes...) // An installation has only one class, and cmp.Or picks it from the list.
		entries := c.entriesForClass(class)
		for _, key := range globalHTTPSnippetKeys() {
			// These keys, such as http-snippets, hold raw configuration for the whole of nginx, which is never converted. If one is set, the
			// converted routes already fail closed. But hosts that the user adds later must fail closed too. A Check without a Policy makes the
			// Gateway reject their requests.
			if entries.Key(key).ClosesRoutes() {
				installation.AddCheck(&framework.Check{From: entries.Key(key)})
			}
		}
		for _, key := range []string{"server-snippets", "location-snippets"} {
			if snippet := entries.Key(key); snippet.Exists() {
				c.addSnippetCheck(installation, snippet)
			}
		}
	}
}

// addSnippetCheck makes a global snippet, such as "deny 192.0.2.1;", also protect the routes that the user creates after the migration.
//
// To learn whether the snippet restricts access, the function converts it for a placeholder rule that belongs to no route. If that
// conversion yields a policy or fails closed, the function adds a check for the whole Gateway.
func (c *converter) addSnippetCheck(installation *framework.Installation, snippet framework.Field) {
	placeholder := &location{converter: c, Rule: &framework.Rule{}, source: snippet.Object()}
	placeholder.convertSnippet(snippet)
	check := &framework.Check{From: snippet}
	// List the existing rules that were built from this snippet, because they already enforce it.
	isSnippet := func(f framework.Field) bool { return f.Object() == snippet.Object() && f.Path() == snippet.Path() }
	for _, r := range c.Routes() {
		for _, rule := range r.Rules {
			if slices.ContainsFunc(rule.From, isSnippet) {
				check.Rules = append(check.Rules, rule)
			}
		}
	}
	if len(placeholder.Policies) > 0 {
		check.Policy = placeholder.Policies[0]
	}
	if check.Policy != nil || snippet.ClosesRoutes() {
		installation.AddCheck(check)
	}
}
