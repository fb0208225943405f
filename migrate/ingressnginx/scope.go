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

func (m *migration) controllerServes(ing *snapshot.Ingress) bool {
	if !m.watchesNamespace(ing.Namespace) {
		return false
	}
	if name := ing.Spec.IngressClassName; name != nil {
		class, exists := m.input.objects["IngressClass"][snapshot.Key{Name: *name}].(*snapshot.IngressClass)
		if exists {
			return m.ownsClass(class)
		}
		return *name == m.controller.ingressClassFlag() // the input lacks the IngressClass, so compare with --ingress-class
	}
	if class, annotated := ing.Annotations[annotations.IngressClass]; annotated {
		return class == m.controller.ingressClassFlag()
	}
	if m.controller.flagEnabled("watch-ingress-without-class") {
		return true
	}
	// The Ingress names no class. If it has no UID, it comes from a file and has not been applied to a cluster yet. The API server will then
	// assign it the default class, so it counts as served if that class belongs to the controller.
	isOwnDefaultClass := func(c *snapshot.IngressClass) bool { return c.Default && m.ownsClass(c) }
	return ing.UID == "" && slices.ContainsFunc(m.objects.IngressClasses, isOwnDefaultClass)
}

func (m *migration) ownsClass(class *snapshot.IngressClass) bool {
	if class.Controller == m.controller.flag("controller-class") {
		return true
	}
	return m.controller.flagEnabled("ingress-class-by-name") && class.Name == m.controller.ingressClassFlag()
}

func (m *migration) watchesNamespace(namespace string) bool {
	if watchedNamespace := m.controller.flag("watch-namespace"); watchedNamespace != "" {
		return namespace == watchedNamespace
	}
	selectorText := m.controller.flag("watch-namespace-selector")
	if selectorText == "" {
		return true
	}
	selector, err := labels.Parse(selectorText)
	found, exists := m.input.objects["Namespace"][snapshot.Key{Name: namespace}].(*snapshot.Namespace)
	return err == nil && exists && selector.Matches(labels.Set(found.Labels))
}

func (m *migration) addIngressClassIfMissing() {
	ref := Ref{"IngressClass", snapshot.Key{Name: m.controller.ingressClassFlag()}}
	inputHasClass := m.input.seen[ref] || slices.ContainsFunc(m.objects.IngressClasses, m.ownsClass)
	if m.input.fromCluster || inputHasClass {
		return
	}
	kind, _ := snapshot.KindNamed(ref.Kind)
	kind.Patch(m.objects, map[snapshot.Key]snapshot.Object{
		ref.Key: &snapshot.IngressClass{Key: ref.Key, Controller: m.controller.flag("controller-class")},
	})
	m.addFinding(Alike, ref.String(),
		"this IngressClass is not in the input; the report assumes that it exists and belongs to this controller")
}

func (m *migration) setClassNames() {
	controllerNames := []string{m.controller.flag("controller-class")}
	origin := "--controller-class"
	for _, class := range m.objects.IngressClasses {
		if m.ownsClass(class) && !slices.Contains(controllerNames, class.Controller) {
			controllerNames = append(controllerNames, class.Controller)
			origin = origin + ", and that of the IngressClass that --ingress-class-by-name selects"
		}
	}
	hasOnlyDefaultController := len(controllerNames) == 1 && controllerNames[0] == defaultController
	if hasOnlyDefaultController && m.controller.ingressClassFlag() == defaultClass {
		m.setKey("takeOverIngressNginx", "--controller-class and --ingress-class have their usual values", "true")
	} else {
		// Keep headgate's own default controller name too, which m.file.ControllerNames still holds. Skip that if the cluster has several
		// ingress-nginx controllers. Each of them may be migrated to a separate headgate installation, and those must not share a name.
		if len(m.input.controllers) == 1 {
			controllerNames = append(controllerNames, m.file.ControllerNames...)
			origin += ", in addition to headgate's own controller name"
		}
		m.setKey("ingressClass", "--ingress-class", m.controller.ingressClassFlag())
		m.setKey("controllerNames", origin, controllerNames...)
	}
	if m.controller.flagEnabled("watch-ingress-without-class") {
		m.setKey("watchIngressWithoutClass", "--watch-ingress-without-class", "true")
	}
}

// setNamespaces limits headgate to the namespaces that the controller watches. If their names cannot be determined, it falls back to the
// controller's own namespace, because an empty list would open headgate to all namespaces.
func (m *migration) setNamespaces() {
	if watchedNamespace := m.controller.flag("watch-namespace"); watchedNamespace != "" {
		wasSet := m.setKey("namespaces", "--watch-namespace", watchedNamespace)
		if !wasSet {
			m.setKey("namespaces", "the controller's own namespace, because --watch-namespace cannot be read", m.controller.Namespace)
		}
	} else if m.controller.flag("watch-namespace-selector") != "" {
		m.setNamespacesFromSelector()
	}
}

// setNamespacesFromSelector lists the namespaces that the controller's selector matches now, because headgate has no such selector.
func (m *migration) setNamespacesFromSelector() {
	const selectorFlag = "--watch-namespace-selector"
	var names []string
	for _, namespace := range m.objects.Namespaces {
		if m.watchesNamespace(namespace.Name) {
			names = append(names, namespace.Name)
		}
	}
	if len(names) == 0 {
		m.setKey("namespaces", "the controller's own namespace, because "+selectorFlag+" matches no namespace", m.controller.Namespace)
		m.askForKey("namespaces", NotServed, selectorFlag,
			"the selector matches no Namespace in the input; add the Namespaces to the input, or pass --set namespaces=NAME,NAME")
		return
	}
	m.setKey("namespaces", "the namespaces that "+selectorFlag+" matches now", names...)
	m.addFinding(Different, selectorFlag,
		fmt.Sprintf("headgate has a fixed list, now %s; add each new namespace to the key namespaces, and run 'headgate bootstrap'",
			strings.Join(names, ", ")))
}

func (m *migration) isConfigMapKnown() bool {
	name, named := config.ParseKey(m.controller.flag("configmap"))
	return !named || m.input.seen[Ref{"ConfigMap", name}]
}

func (m *migration) configMapValue(key string) string {
	name, _ := config.ParseKey(m.controller.flag("configmap"))
	if found := m.objects.ConfigMap(name); found != nil {
		return strings.TrimSpace(found.Data[key])
	}
	return ""
}

// name has no prefix, for example "auth-url".
func (m *migration) annotation(ing *snapshot.Ingress, name string) string {
	return strings.TrimSpace(ing.Annotations[m.fullAnnotationName(name)])
}

func (m *migration) fullAnnotationName(name string) string {
	return m.controller.flag("annotations-prefix") + "/" + name
}

// reference is an object that an Ingress refers to. annotation names the annotation that holds the reference, and is empty if the
// reference is in the spec.
type reference struct {
	Ref
	annotation string
}

func (m *migration) references(ing *snapshot.Ingress) []reference {
	var all []reference
	add := func(kind, name, annotation string) {
		if !strings.Contains(name, "/") {
			name = ing.Namespace + "/" + name
		}
		key, valid := config.ParseKey(name) // An empty name, as from a missing annotation, is not valid.
		r := reference{Ref: Ref{kind, key}, annotation: annotation}
		if valid && !slices.Contains(all, r) {
			all = append(all, r)
		}
	}
	for _, backend := range ingressBackends(ing) {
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
