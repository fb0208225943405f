package nginxinc

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/migrate/frame"
)

// This file keeps the controllers of a cluster apart. Each has its own class, ConfigMap and address, and one may be private.

const usualClass = "nginx"

// findInstallations takes the ConfigMaps that the flags of the controllers name, the entries of the Helm chart, or the ConfigMap that
// the manifests of the product have.
func (c *converter) findInstallations() {
	c.configMaps = map[string]frame.Field{}
	for _, values := range c.Values() {
		class, _ := values.Get("controller.ingressClass").Peek().(string) // older charts
		c.configMaps[cmp.Or(class, values.Get("controller.ingressClass.name").Text(), usualClass)] = c.entriesOf(values)
		c.ChartExposure(values, values.Get("controller.service"))
	}
	for _, workload := range c.Workloads() {
		c.Exposure(workload)
		for _, container := range workload.Get("spec.template.spec.containers").Items() {
			c.readFlags(container.Get("args"))
		}
	}
	for _, configMap := range c.Objects("ConfigMap") {
		// Many applications keep files for an nginx of their own under that name.
		isFile := func(key string) bool { return strings.Contains(key, ".") }
		data := configMap.Get("data")
		class := cmp.Or(cmp.Or(slices.Collect(maps.Keys(c.configMaps))...), usualClass)
		if configMap.Name == "nginx-config" && len(c.configMaps) < 2 && !c.configMaps[class].Exists() && !slices.ContainsFunc(data.Keys(), isFile) && !c.Runs() {
			c.configMaps[class] = data
		}
	}
	for _, o := range slices.Concat(c.Ingresses(), c.Objects(kindServer), c.Objects(kindTransport)) {
		if class := frame.ClassOf(o); class != "" && !slices.Contains(c.classes, class) {
			c.classes = append(c.classes, class)
		}
		if _, known := c.configMaps[classOf(o)]; len(c.configMaps) > 1 && !known {
			o.Get("metadata.name").Close("several controllers run, and nothing says whose ConfigMap applies to it; write the class of one into spec.ingressClassName")
		}
	}
}

// entriesOf returns the settings of a Helm release, which may name a ConfigMap of its own.
func (c *converter) entriesOf(values frame.Field) frame.Field {
	custom := values.Get("controller.customConfigMap")
	if custom.Text() == "" || c.Runs() { // the flags name it, too
		return values.Get("controller.config.entries")
	}
	named := slices.DeleteFunc(c.Objects("ConfigMap"), func(o *frame.Object) bool { return o.Name != custom.Text() })
	if len(named) != 1 {
		c.CloseAll(custom, "the input has %d ConfigMaps of this name, and its snippets may restrict access; give the one of the controller", len(named))
		return frame.Field{}
	}
	return named[0].Get("data")
}

func (c *converter) readFlags(args frame.Field) {
	flag := func(name string) string {
		words := args.Texts()
		for i, word := range words {
			if key, value, joined := strings.Cut(strings.TrimLeft(word, "-"), "="); key == name && joined {
				return value
			} else if key == name && i+1 < len(words) {
				return words[i+1]
			}
		}
		return ""
	}
	own := args.Object().Namespace
	namespace, name := reference(own, flag("nginx-configmaps"))
	if strings.HasPrefix(namespace, "$") {
		namespace = own
	}
	if configMap := c.Find("ConfigMap", namespace, name); configMap != nil {
		c.configMaps[cmp.Or(flag("ingress-class"), usualClass)] = configMap.Get("data")
	} else if name != "" && !c.Runs() {
		c.CloseAll(args, "ConfigMap %s/%s is not in the input, and its snippets may restrict access; add it", namespace, name)
	} else if class := flag("ingress-class"); class != "" {
		c.configMaps[class] = frame.Field{}
	}
}

func classOf(o *frame.Object) string { return cmp.Or(frame.ClassOf(o), usualClass) }

// defaultsOf returns the entries of the ConfigMap that applies to an object.
func (c *converter) defaultsOf(o *frame.Object) frame.Field {
	for class, entries := range c.configMaps {
		if len(c.configMaps) == 1 || class == classOf(o) {
			return entries
		}
	}
	return frame.Field{}
}

// gatewayOf is "" for the usual class, and for all objects while they name only one.
func (c *converter) gatewayOf(o *frame.Object) string {
	if class := classOf(o); class != usualClass && (len(c.classes) > 1 || len(c.configMaps) > 1) {
		return strings.TrimPrefix(class, usualClass+"-")
	}
	return ""
}
