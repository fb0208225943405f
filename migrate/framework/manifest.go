package framework

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/migrate/report"
)

const (
	gatewayAPI = snapshot.GatewayGroup + "/v1"
	// suffix ends the name of an object whose kind and name the input has.
	suffix             = "-headgate"
	policiesAnnotation = snapshot.ServicePrefix + "policies"
)

// Manifest is an object of the output.
type Manifest struct {
	APIVersion, Kind, Namespace, Name string
	Labels, Annotations               map[string]string
	// Body has all fields beside those above.
	Body Map
	// From is the object that it was made from, or nil. Routes are the objects whose verdicts depend on it.
	From   *Object
	Routes []*Object
	// OwnAddress says why a Gateway cannot be served on the addresses of the edge hosts, or is "".
	OwnAddress string

	addressed bool // a Gateway that asks for an address
}

func newManifest(from *Object, apiVersion string, at id, body Map) *Manifest {
	m := &Manifest{
		APIVersion: apiVersion, Kind: at.kind, Namespace: at.namespace, Name: at.name, Body: Plain(body), From: from,
		Labels: map[string]string{}, Annotations: map[string]string{FromAnnotation: "headgate migrate"},
	}
	if from != nil {
		m.Annotations[FromAnnotation] = from.String()
	}
	return m
}

// Map returns the whole manifest, as JSON has it.
func (m *Manifest) Map() Map {
	meta := Map{"name": m.Name, "annotations": m.Annotations}
	if m.Namespace != "" {
		meta["namespace"] = m.Namespace
	}
	if len(m.Labels) > 0 {
		meta["labels"] = m.Labels
	}
	whole := Map{"apiVersion": m.APIVersion, "kind": m.Kind, "metadata": meta}
	maps.Copy(whole, m.Body)
	return Plain(whole)
}

// Add writes any other object, and returns its name. body has the fields beside metadata; labels may be given as the field "labels".
// The same object is written once.
func (c *Conversion) Add(from *Object, apiVersion, kind, namespace, name string, body Map) string {
	at := id{kind: kind, namespace: namespace, name: name}
	if group, _, grouped := strings.Cut(apiVersion, "/"); grouped {
		at.group = group
	}
	var isNew bool
	if at.name, isNew = c.name(at, body); isNew {
		m := newManifest(from, apiVersion, at, body)
		m.Labels = Field{value: m.Body["labels"]}.TextMap()
		delete(m.Body, "labels")
		c.Manifests = append(c.Manifests, m)
	}
	return at.name
}

var notInNames = regexp.MustCompile(`[^a-z0-9.-]+`)

// name reserves a name that neither the input nor the output has. Asking again with the same content gives the same name; nil is
// the same as no other.
func (r *run) name(wanted id, content any) (name string, isNew bool) {
	longest := 230 // of 253
	if wanted.name = notInNames.ReplaceAllString(strings.ToLower(wanted.name), "-"); wanted.kind == "Service" {
		longest = 50 // of the 63 characters that a DNS label may have
		wanted.name = strings.ReplaceAll(wanted.name, ".", "-")
	}
	wanted.name = cmp.Or(strings.Trim(wanted.name[:min(len(wanted.name), longest)], ".-"), "converted")
	if r.in.objects[wanted] != nil {
		wanted.name += suffix
	}
	text := report.Compact(content)
	for n, at := 2, wanted; ; n++ {
		held, taken := r.names[at]
		if taken && content != nil && held == text {
			return at.name, false
		}
		if !taken && r.in.objects[at] == nil {
			r.names[at] = text
			return at.name, true
		}
		at.name = fmt.Sprintf("%s-%d", wanted.name, n)
	}
}

// bookkeeping is what tools write on the objects that they own. They would delete a copy that has it.
func bookkeeping(name string) bool {
	return hasPart(name, strings.Fields(`kubectl.kubernetes.io/ helm.sh/ argocd.argoproj.io/ toolkit.fluxcd.io/ cattle.io/ kapp.k14s.io/
		app.kubernetes.io/managed-by app.kubernetes.io/instance kubernetes.io/ingress.class`))
}

// inherit gives m the labels and annotations of its source, except those that configure a gateway. source may be nil.
func (c *Conversion) inherit(m *Manifest, source *Object) {
	if source == nil {
		return
	}
	for name, value := range source.Labels {
		if !bookkeeping(name) {
			m.Labels[name] = value
		}
	}
	for _, name := range source.Annotations("") {
		if source.Kind == "Ingress" && isForCertManager(name) { // cert-manager does not read it on a route
			continue
		}
		if !bookkeeping(name) && !hasPrefix(name, c.product.Annotations) && (source.Kind == "Gateway" || productOf(name) == nil) {
			m.Annotations[name] = source.Annotation(name).text()
		}
	}
}

// productOf returns the product of snapshot.Products that an annotation is for, or nil. Of several it prefers one that it restricts.
func productOf(annotation string) (found *snapshot.Product) {
	for _, p := range snapshot.Products() {
		if p.Has(p.Annotations, annotation) || p.Has(p.Snippets, annotation) {
			return &p
		}
		if p.Prefixes != nil && p.Prefixes[0] != "" && hasPrefix(annotation, p.Prefixes) {
			found = cmp.Or(found, &p)
		}
	}
	return found
}

// holdDNS makes external-dns pass over a route: it reads only those that name no controller, or itself.
func (c *Conversion) holdDNS(m *Manifest) {
	if !c.options.TakeOver {
		m.Annotations["external-dns.alpha.kubernetes.io/controller"] = "none"
		m.Annotations["external-dns.kubernetes.io/controller"] = "none"
	}
}

// use writes a policy once, shares it with a namespace, and returns how that namespace names it.
func (c *Conversion) use(p *Policy, namespace string, routes []*Object) string {
	if p.manifest == nil {
		at := id{policyGroup, snapshot.KindEdgePolicy, p.Namespace, p.Name}
		at.name, _ = c.name(at, nil)
		var from *Object
		if len(p.from) > 0 {
			from = p.from[0].object
		}
		p.manifest = newManifest(from, policyGroup+"/v1alpha1", at, Map{"spec": p.Spec})
		c.Manifests = append(c.Manifests, p.manifest)
	}
	p.manifest.Routes = append(p.manifest.Routes, routes...)
	if p.Namespace == namespace {
		return p.manifest.Name
	}
	if spec, is := p.manifest.Body["spec"].(Map); is {
		shared := append(Field{value: Plain(spec)["shareWith"]}.Texts(), namespace)
		spec["shareWith"] = slices.Compact(slices.Sorted(slices.Values(shared)))
	}
	return p.Namespace + "/" + p.manifest.Name
}

func (c *Conversion) namePolicies(m *Manifest, policies []*Policy, routes []*Object) {
	for _, p := range policies {
		m.list(policiesAnnotation, c.use(p, m.Namespace, routes))
	}
}

// list adds an entry to an annotation that is a list.
func (m *Manifest) list(annotation, entry string) {
	if !slices.Contains(strings.Split(m.Annotations[annotation], ", "), entry) {
		m.Annotations[annotation] = strings.TrimPrefix(m.Annotations[annotation]+", "+entry, ", ")
	}
}

// nameReplaced lists the foreign policies and annotated Services that m was made from, so that the daemon does not close it for them.
func (c *Conversion) nameReplaced(m *Manifest, from []Field, policies []*Policy) {
	for _, f := range append(slices.Clone(from), fieldsOf(policies)...) {
		o := f.object
		if o == nil {
			continue
		}
		_, policy := snapshot.ForeignKind(o.APIVersion, o.Kind)
		if policy && o.Namespace == m.Namespace && c.kindOf(o) != nil || o.Kind == "Service" && o.Namespace == m.Namespace && restrictsService(o) {
			m.list(snapshot.Replaces, o.Kind+"/"+o.Name)
		}
	}
}

func restrictsService(o *Object) bool {
	return slices.ContainsFunc(snapshot.Products(), func(p snapshot.Product) bool {
		return slices.ContainsFunc(o.Annotations(""), func(name string) bool { return p.Has(p.OfServices, name) })
	})
}

func fieldsOf(policies []*Policy) (all []Field) {
	for _, p := range policies {
		all = append(all, p.from...)
	}
	return all
}
