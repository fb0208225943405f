package ingressnginx

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"headgate/config"
	"headgate/gateway/annotations"
	"headgate/gateway/snapshot"
)

// These are ingress-nginx's defaults for --ingress-class and --controller-class. The key takeOverIngressNginx in headgate.yaml makes
// headgate serve both names.
const (
	defaultClass      = "nginx"
	defaultController = "k8s.io/ingress-nginx"
)

// controllerServes reports whether the ingress-nginx controller that is being migrated serves an Ingress today.
func (m *migration) served(ing *snapshot.Ingress) bool {
	if !m.watches(ing.Namespace) {
		return false
	}
	if name := ing.Spec.IngressClassName; name != nil {
		class, exists := m.in.objects["IngressClass"][snapshot.Key{Name: *name}].(*snapshot.IngressClass)
		return exists && m.owns(class) || !exists && *name == m.old.class()
	}
	if class, annotated := ing.Annotations[annotations.IngressClass]; annotated {
		return class == m.old.class()
	}
	// An Ingress without a UID has not been applied to a cluster yet. When it is, the API server will assign it the default class.
	return m.old.on("watch-ingress-without-class") ||
		ing.UID == "" && slices.ContainsFunc(m.all.IngressClasses, func(c *snapshot.IngressClass) bool { return c.Default && m.owns(c) })
}

func (m *migration) owns(class *snapshot.IngressClass) bool {
	return class.Controller == m.old.flag("controller-class") || m.old.on("ingress-class-by-name") && class.Name == m.old.class()
}

func (m *migration) watches(namespace string) bool {
	if only := m.old.flag("watch-namespace"); only != "" {
		return namespace == only
	}
	text := m.old.flag("watch-namespace-selector")
	if text == "" {
		return true
	}
	selector, err := labels.Parse(text)
	found, exists := m.in.objects["Namespace"][snapshot.Key{Name: namespace}].(*snapshot.Namespace)
	return err == nil && exists && selector.Matches(labels.Set(found.Labels))
}

// assumeClass adds the controller's IngressClass to the known objects if the input consists of files that lack it.
func (m *migration) assumeClass() {
	ref := Ref{"IngressClass", snapshot.Key{Name: m.old.class()}}
	if m.in.live || m.in.seen[ref] || slices.ContainsFunc(m.all.IngressClasses, m.owns) {
		return
	}
	kind, _ := snapshot.KindNamed(ref.Kind)
	kind.Patch(m.all, map[snapshot.Key]snapshot.Object{ref.Key: &snapshot.IngressClass{Meta: snapshot.Meta{Key: ref.Key}, Controller: m.old.flag("controller-class")}})
	m.say(Alike, ref.String(), "it is not in the input; the report assumes that it exists and belongs to this controller")
}

// setClassNames configures headgate to serve the same ingress class and controller names as ingress-nginx. Each configuration key is
// recorded with its origin, a text that tells the user where the value comes from.
func (m *migration) setClasses() {
	names := []string{m.old.flag("controller-class")}
	origin := "--controller-class"
	for _, class := range m.all.IngressClasses {
		if m.owns(class) && !slices.Contains(names, class.Controller) {
			names = append(names, class.Controller)
			origin = origin + ", and that of the IngressClass that --ingress-class-by-name selects"
		}
	}
	if len(names) == 1 && names[0] == defaultController && m.old.class() == defaultClass {
		m.derive("takeOverIngressNginx", "--controller-class and --ingress-class have their usual values", "true")
	} else {
		if len(m.in.controllers) == 1 {
			names = append(names, m.file.ControllerNames...)
			origin += ", beside headgate's own name"
		}
		m.derive("ingressClass", "--ingress-class", m.old.class())
		m.derive("controllerNames", origin, names...)
	}
	if m.old.on("watch-ingress-without-class") {
		m.derive("watchIngressWithoutClass", "--watch-ingress-without-class", "true")
	}
}

// setNamespaces limits headgate to the namespaces that the controller watches. If the controller is limited but its namespaces cannot
// be determined, it uses the controller's own namespace, because an empty list would mean all namespaces.
func (m *migration) setNamespaces() {
	const selector = "--watch-namespace-selector"
	switch only := m.old.flag("watch-namespace"); {
	case only != "":
		if !m.derive("namespaces", "--watch-namespace", only) {
			m.derive("namespaces", "the controller's own namespace, because --watch-namespace cannot be read", m.old.Namespace)
		}
	case m.old.flag("watch-namespace-selector") != "":
		var names []string
		for _, namespace := range m.all.Namespaces {
			if m.watches(namespace.Name) {
				names = append(names, namespace.Name)
			}
		}
		if len(names) == 0 {
			m.derive("namespaces", "the controller's own namespace, because "+selector+" matches none", m.old.Namespace)
			m.askFor("namespaces", NotServed, selector,
				"it matches no Namespace of the input; add the Namespaces to it, or give --set namespaces=NAME,NAME")
			return
		}
		m.derive("namespaces", "the namespaces that "+selector+" matches now", names...)
		m.say(Different, selector, fmt.Sprintf("headgate has a fixed list, now %s; add each new namespace to the key namespaces, and apply 'headgate rbac' again", strings.Join(names, ", ")))
	}
}

// knowsSettings reports whether the controller's settings are known: either its ConfigMap is in the input, or it uses no ConfigMap.
func (m *migration) knowsSettings() bool {
	name, named := config.ParseKey(m.old.flag("configmap"))
	return !named || m.in.seen[Ref{"ConfigMap", name}]
}

// setting returns a value of the controller's ConfigMap.
func (m *migration) setting(key string) string {
	name, _ := config.ParseKey(m.old.flag("configmap"))
	if found := m.all.ConfigMap(name); found != nil {
		return strings.TrimSpace(found.Data[key])
	}
	return ""
}

// annotation returns the value of an ingress-nginx annotation on an Ingress. name has no prefix, for example "auth-url".
func (m *migration) annotation(ing *snapshot.Ingress, name string) string {
	return strings.TrimSpace(ing.Annotations[m.prefixed(name)])
}

func (m *migration) prefixed(name string) string {
	return m.old.flag("annotations-prefix") + "/" + name
}

// reference is an object that an Ingress refers to. annotation names the annotation that holds the reference, and is empty if the
// reference is in the spec.
type reference struct {
	Ref
	annotation string
}

// references lists the Services, Secrets and ConfigMaps of an Ingress.
func (m *migration) references(ing *snapshot.Ingress) []reference {
	var all []reference
	add := func(kind, name, annotation string) {
		if !strings.Contains(name, "/") {
			name = ing.Namespace + "/" + name
		}
		key, valid := config.ParseKey(name)
		if r := (reference{Ref{kind, key}, annotation}); valid && !slices.Contains(all, r) {
			all = append(all, r)
		}
	}
	for _, backend := range backends(ing) {
		add("Service", backend.Name, "")
	}
	for _, tls := range ing.Spec.TLS {
		add("Secret", tls.SecretName, "")
	}
	for _, name := range []string{"auth-secret", "auth-tls-secret", "proxy-ssl-secret"} {
		add("Secret", m.annotation(ing, name), name)
	}
	for _, name := range []string{"auth-proxy-set-headers", "custom-headers", "fastcgi-params-configmap"} {
		add("ConfigMap", m.annotation(ing, name), name)
	}
	return all
}
