package framework

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
	"headgate/migrate/report"
)

// Conversion is the API for the converter of one gateway product, such as Traefik. The converter reads the input objects through it,
// and adds the converted routes, Gateways and policies. If access control cannot be converted, the affected routes are "closed", which
// means that they reject all requests.
type Conversion struct {
	*run
	product         Product
	routes          []*Route
	routesBySource  map[snapshot.Key][]*Route // nil after a change of routes
	gateways        []*Gateway
	policies        map[snapshot.Key][]*Policy
	pendingSettings []*settingRequest // the settings of headgate.yaml that the converter has asked for
	// servesClassless is set if this product serves the Ingresses that name no class.
	servesClassless bool
	helmValues      []Field
	// hasRelease is set if the input has a release of a product without Charts.
	hasRelease bool
	// balancers holds the descriptions of each load balancer of the product, by the name of its Service or by a releaseKey.
	balancers map[string][]Field
	// replacementServices maps a releaseKey to the hand-written Services that expose its proxy. It is needed only for
	// releases whose own Service is private.
	replacementServices map[string][]*Object
	// proxies are the workloads that carry the traffic. They can differ from Workloads, as Kong's proxy and controller may run apart.
	proxies []*Object
	// affectsAllRoutes lists the installation-wide settings that could not be converted. Their findings, which are the report's messages
	// about them, apply to every route.
	affectsAllRoutes []Field
	ownInstallations []*Installation
	// foreignPoliciesByTarget is filled on demand, once the routes are final.
	foreignPoliciesByTarget map[*Object][]foreign.Finding
}

// Objects returns the input objects of a kind, sorted by namespace and name. Two products may use the same name for a custom resource, each
// in its own API group. Objects then returns only the objects in this product's group.
func (c *Conversion) Objects(kind string) []*Object {
	isProductKind := slices.ContainsFunc(c.product.Kinds, func(k Kind) bool { return k.Kind == kind })
	return slices.DeleteFunc(c.in.Objects(kind), func(o *Object) bool { return isProductKind && c.customResourceKindOf(o) == nil })
}

func (c *Conversion) customResourceKindOf(o *Object) *Kind {
	at := slices.IndexFunc(c.product.Kinds, func(k Kind) bool { return k.Kind == o.Kind && k.Group == o.Group })
	if at < 0 {
		return nil
	}
	return &c.product.Kinds[at]
}

// Several API groups may have a kind of this name, so Find tries the product's own kinds first.
func (c *Conversion) Find(kind, namespace, name string) *Object {
	for _, k := range slices.Concat(c.product.Kinds, c.in.kinds) {
		if k.Kind != kind {
			continue
		}
		if k.ClusterScoped {
			namespace = ""
		}
		if o := c.in.objects[objectID{k.Group, kind, namespace, name}]; o != nil {
			return o
		}
	}
	return nil
}

// Granted reports whether the object from may refer to the object with the given kind, namespace and name.
func (c *Conversion) Granted(from *Object, kind, namespace, name string) bool {
	var group string // the API group of the target; "" (the core group) unless the kind is one of the product's
	if at := slices.IndexFunc(c.product.Kinds, func(k Kind) bool { return k.Kind == kind }); at >= 0 {
		group = c.product.Kinds[at].Group
	}
	if from.Namespace == namespace {
		return true
	}
	allowsReferrer := func(f Field) bool {
		return f.Key("group").peekText() == from.Group && f.Key("kind").peekText() == from.Kind &&
			f.Key("namespace").peekText() == from.Namespace
	}
	// An entry without a name grants access to all objects of its kind.
	allowsTarget := func(f Field) bool {
		grantedName := f.Key("name").peekText()
		nameMatches := grantedName == "" || grantedName == name
		return f.Key("group").peekText() == group && f.Key("kind").peekText() == kind && nameMatches
	}
	return slices.ContainsFunc(c.Objects("ReferenceGrant"), func(grant *Object) bool {
		return grant.Namespace == namespace && slices.ContainsFunc(grant.Get("spec.from").Items(), allowsReferrer) &&
			slices.ContainsFunc(grant.Get("spec.to").Items(), allowsTarget)
	})
}

func (c *Conversion) hasProductAnnotation(o *Object) bool {
	allNames := o.Annotations("")
	return slices.ContainsFunc(allNames, func(name string) bool { return hasAnyPrefix(name, c.product.Annotations) })
}

// ownsClass reports whether an IngressClass or GatewayClass belongs to the product. If the input lacks the class, known is false, and
// owns is guessed from its name.
func (c *Conversion) ownsClass(kind, name string) (owns, known bool) {
	if class := c.Find(kind, "", name); class != nil {
		controller := cmp.Or(class.Get("spec.controller").peekText(), class.Get("spec.controllerName").peekText())
		return hasAnyPrefix(controller, c.product.Controllers), true
	}
	words := strings.Split(name, "-")
	owns = slices.ContainsFunc(c.product.ClassNameHints, func(class string) bool { return class == name || slices.Contains(words, class) })
	return owns, false
}

// ClassOf returns the class that an Ingress names, or "".
func ClassOf(ingress *Object) string {
	return cmp.Or(ingress.Get("spec.ingressClassName").peekText(), ingress.Annotation("kubernetes.io/ingress.class").peekText())
}

func (c *Conversion) Ingresses() []*Object {
	var defaultClass string
	for _, class := range c.Objects("IngressClass") {
		if class.Annotation("ingressclass.kubernetes.io/is-default-class").peekText() == "true" {
			defaultClass = class.Name
		}
	}
	return slices.DeleteFunc(c.Objects("Ingress"), func(o *Object) bool {
		class := cmp.Or(ClassOf(o), defaultClass)
		return !c.productServesIngress(o, class)
	})
}

func (c *Conversion) productServesIngress(ingress *Object, class string) bool {
	if owner := c.owners[ingress]; owner != nil {
		return owner == c
	}
	if isACMESolver(ingress) {
		return false
	}
	isProductClass, classInInput := c.ownsClass("IngressClass", class)
	if classInInput {
		return isProductClass
	}
	if c.hasProductAnnotation(ingress) {
		return true
	}
	// Only the class name is left to go by. A name with "nginx" is ambiguous, because both ingress-nginx and the NGINX Ingress Controller use
	// it. Such a name counts only if the Ingress has no annotations of ingress-nginx, and the product is installed.
	classIsAmbiguous := strings.Contains(class, "nginx")
	hasIngressNginxAnnotations := len(ingress.Annotations("nginx.ingress.kubernetes.io/")) > 0
	switch {
	case hasIngressNginxAnnotations: // probably an Ingress of ingress-nginx, unless the class name clearly says otherwise
		return isProductClass && !classIsAmbiguous
	case classIsAmbiguous: // only with a sign that the product is installed
		return isProductClass &&
			(len(c.Workloads())+len(c.Values()) > 0 || slices.ContainsFunc(c.Objects("Ingress"), c.hasProductAnnotation))
	case class == "" && c.servesClassless:
		return true
	}
	return isProductClass
}

func isACMESolver(o *Object) bool { return o.Labels["acme.cert-manager.io/http01-solver"] == "true" }

// Workloads returns the Deployments and DaemonSets that run the product. The converter need not read all their fields, because the report
// does not list the unread fields of a workload.
func (c *Conversion) Workloads() []*Object {
	runsProduct := func(container Field) bool { return containsAny(container.Key("image").peekText(), c.product.Images) }
	workloads := append(c.Objects("Deployment"), c.Objects("DaemonSet")...)
	return slices.DeleteFunc(workloads, func(o *Object) bool {
		return !slices.ContainsFunc(o.Get("spec.template.spec.containers").Items(), runsProduct)
	})
}

// Installs reports whether the input shows how the product is installed, and not only its routes. Files do so if they contain a workload or
// a Helm release of the product. A live cluster always does, because the migration sees everything that is installed there.
func (in *Input) Installs(p Product) bool {
	c := &Conversion{run: &run{in: in}, product: p}
	return in.IsFromCluster || len(c.Workloads())+len(c.Values()) > 0
}

// addChartObjects adds the objects that the product's Helm chart would create, if the input comes from files. Existing objects win.
func (c *Conversion) addChartObjects() {
	if c.in.IsFromCluster || c.product.ChartObjects == nil {
		return
	}
	for _, values := range c.Values() {
		release := values.object
		for _, manifest := range c.product.ChartObjects(values) {
			o := NewObject(release.Origin, ToMap(manifest), targetNamespace(release))
			if c.Find(o.Kind, o.Namespace, o.Name) == nil {
				c.in.Add(o)
			}
		}
	}
}

// RunsInCluster reports whether the input is a live cluster that runs the product. All objects that Helm generates are then in the input.
func (c *Conversion) RunsInCluster() bool { return c.in.IsFromCluster && len(c.Workloads()) > 0 }

// ReadsCluster reports whether the input is a live cluster. An object that is missing from the input then really does not exist.
func (c *Conversion) ReadsCluster() bool { return c.in.IsFromCluster }

// OwnNamespace returns headgate's namespace.
//
// A converter needs it for a Gateway that reserves paths for namespaces, such as /shop for the namespace shop. Only a Gateway in headgate's
// namespace can enforce that against Ingresses on the same address. With any other Gateway, an older Ingress could take the whole host.
func (c *Conversion) OwnNamespace() string { return c.options.OwnNamespace }

// CloseAll closes all routes of the product. It is for configuration that may restrict any of them, and cannot be read.
func (c *Conversion) CloseAll(at Field, format string, args ...any) {
	at.FailClosed(format, args...)
	c.affectsAllRoutes = append(c.affectsAllRoutes, at)
}

// DifferAll makes all routes of the product count as different. It is for a setting of the installation that clients or pods would miss.
func (c *Conversion) DifferAll(at Field, format string, args ...any) {
	at.Differs(format, args...)
	c.affectsAllRoutes = append(c.affectsAllRoutes, at)
}

func (c *Conversion) SecretKeys(namespace, name string) ([]string, bool) {
	o := c.in.Secret(snapshot.Key{Namespace: namespace, Name: name})
	if o == nil {
		return nil, false
	}
	return append(o.Key("data").Keys(), o.Key("stringData").Keys()...), true
}

func (c *Conversion) productInUse() bool {
	hasObjects := func(k Kind) bool { return len(c.Objects(k.Kind)) > 0 }
	if slices.ContainsFunc(c.product.Kinds, hasObjects) {
		return true
	}
	if len(c.Ingresses())+len(c.Workloads())+len(c.Values()) > 0 {
		return true
	}
	return slices.ContainsFunc(c.Objects("Gateway"), c.ownsGateway)
}

// Port returns the number of a Service's port, which the field gives as a number or a name. For an unknown name, it returns 0 and
// closes the routes that depend on the field.
func (c *Conversion) Port(namespace, service string, port Field) int {
	name := port.Text()
	if number, err := strconv.Atoi(name); err == nil {
		return number
	}
	ports := c.portsOf(namespace, service)
	meansOnlyPort := name == "" && len(ports) == 1 // The only port of a Service needs no name.
	for _, p := range ports {
		if meansOnlyPort || p.Key("name").peekText() == name {
			number, _ := strconv.Atoi(p.Key("port").peekText()) // the API server has checked it
			return number
		}
	}
	port.FailClosed("Gateway API needs the number of the port %q; add Service %s/%s to the input", name, namespace, service)
	c.unresolvedPorts = append(c.unresolvedPorts, unresolvedPort{port.object, snapshot.Key{Namespace: namespace, Name: service}})
	return 0
}

type unresolvedPort struct {
	referrer *Object
	service  snapshot.Key
}

// hasUnresolvedPort tells a port name that has its own finding from a port that the user has written as 0.
func (c *Conversion) hasUnresolvedPort(r *Route, rule *Rule, service snapshot.Key) bool {
	refersToIt := func(f Field) bool { return slices.Contains(c.unresolvedPorts, unresolvedPort{f.object, service}) }
	return refersToIt(r.Source.Field) || slices.ContainsFunc(rule.From, refersToIt)
}

func (c *Conversion) portsOf(namespace, service string) []Field {
	if o := c.Find("Service", namespace, service); o != nil {
		return o.Get("spec.ports").Items()
	}
	return nil
}

// Backend returns a reference to a Service's port.
func (c *Conversion) Backend(namespace, service string, port int) (ref gatewayv1.HTTPBackendRef) {
	ref.Namespace = new(gatewayv1.Namespace(namespace))
	ref.Name = gatewayv1.ObjectName(service)
	ref.Port = new(gatewayv1.PortNumber(port))
	return ref
}

// BackendTLS adds a BackendTLSPolicy for a Service's port. ca references a Secret or ConfigMap in the Service's namespace; if it is
// empty, the system CAs are used. The first name is sent as SNI, and the certificate may match any of the names.
func (c *Conversion) BackendTLS(from Field, service snapshot.Key, port int, ca gatewayv1.LocalObjectReference, serverNames ...string) {
	target := Map{"group": "", "kind": "Service", "name": service.Name}
	// A BackendTLSPolicy can select a port only by its name. If the port has no name, the policy applies to the whole Service.
	for _, p := range c.portsOf(service.Namespace, service.Name) {
		if name := p.Key("name").peekText(); name != "" && p.Key("port").peekText() == strconv.Itoa(port) {
			target["sectionName"] = name
		}
	}
	firstName := cmp.Or(serverNames...)
	validation := Map{"hostname": cmp.Or(firstName, service.Name+"."+service.Namespace+".svc")}
	if ca.Name == "" {
		validation["wellKnownCACertificates"] = "System"
	} else {
		validation["caCertificateRefs"] = []gatewayv1.LocalObjectReference{ca}
	}
	serverNames = slices.Compact(serverNames)
	if len(serverNames) > 1 {
		var all []Map
		for _, name := range serverNames {
			all = append(all, Map{"type": "Hostname", "hostname": name})
		}
		validation["subjectAltNames"] = all
	}
	c.Add(from.object, gatewayAPI, "BackendTLSPolicy", service.Namespace, service.Name,
		Map{"spec": Map{"targetRefs": []Map{target}, "validation": validation}})
}

// SecretData returns the entries of a Secret, if the input has it, and marks the values for redaction.
// Use them only as confidential content of a generated Secret (Value.Hidden).
func (c *Conversion) SecretData(namespace, name string) (map[string]string, bool) {
	data, found := c.in.SecretData(snapshot.Key{Namespace: namespace, Name: name})
	for _, value := range data {
		for line := range strings.Lines(value) {
			c.in.secretLines[strings.TrimSpace(line)] = true
		}
	}
	return data, found
}

// Disclose reports whether a harmless value from a Secret, such as a token issuer, may appear in the output. That needs --with-secrets.
// If so, it also exempts the value from redaction.
func (c *Conversion) Disclose(value string) bool {
	c.in.disclosed[value] = c.options.WithSecrets
	return c.options.WithSecrets
}

func (c *Conversion) SecretLabel(namespace, name, label string) string {
	if o := c.in.Secret(snapshot.Key{Namespace: namespace, Name: name}); o != nil {
		return o.Labels[label]
	}
	return ""
}

// AddPlanStep adds a step to the migration plan, to be done before the objects are applied. Steps with the same text are merged.
func (c *Conversion) AddPlanStep(text string, commands ...string) {
	at := slices.IndexFunc(c.Steps, func(s report.Step) bool { return s.Text == text })
	if at < 0 {
		at = len(c.Steps)
		c.Steps = append(c.Steps, report.Step{Text: text})
	}
	for _, command := range commands {
		if !slices.Contains(c.Steps[at].Lines, command) {
			c.Steps[at].Lines = append(c.Steps[at].Lines, command)
		}
	}
}
