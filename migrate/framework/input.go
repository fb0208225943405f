package framework

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
	"headgate/migrate/netpol"
	"headgate/migrate/report"
)

// FromAnnotation names the original of each object that a migration writes. A later migration ignores objects that have it.
const FromAnnotation = foreign.FromAnnotation

// Object is a Kubernetes object in the input of a migration. Its embedded Field is the whole manifest.
//
// The object records which fields a converter has read, so that the migration report can list the others.
type Object struct {
	Field
	APIVersion, Group, Kind, Namespace, Name string
	// Origin is the file and line that the object was read from, or "" if it was read from a cluster.
	Origin  string
	Labels  map[string]string
	Created time.Time
	// UnreliableReason explains why the cluster's version of the object may differ from this one, for example because the input has two
	// versions of a ConfigMap. Many such objects have nothing to do with the gateway, so the reason is reported only if a converter reads the
	// object.
	UnreliableReason string

	// convertedPaths holds the paths of the fields that a converter has read, such as "spec.tls". visitedParents holds the paths of their
	// parents: in this example "spec", and "" for the root of the object.
	convertedPaths, visitedParents map[string]bool
	findings                       []*finding
	accepted                       report.Accepted
}

func (o *Object) String() string {
	return o.Kind + " " + strings.TrimPrefix(o.Namespace+"/"+o.Name, "/")
}

func (o *Object) Annotation(name string) Field { return o.Get("metadata.annotations").Key(name) }

func (o *Object) Annotations(prefix string) []string {
	return slices.DeleteFunc(o.Get("metadata.annotations").Keys(), func(name string) bool { return !strings.HasPrefix(name, prefix) })
}

// NewObject wraps a manifest. namespace is used if the manifest has none.
func NewObject(origin string, manifest Map, namespace string) *Object {
	o := &Object{Origin: origin, Labels: map[string]string{}, convertedPaths: map[string]bool{}, visitedParents: map[string]bool{}}
	o.Field = Field{object: o, value: manifest}
	meta := o.Key("metadata")
	o.APIVersion = o.Key("apiVersion").peekText()
	o.Kind = o.Key("kind").peekText()
	o.Name = meta.Key("name").peekText()
	o.Namespace = cmp.Or(meta.Key("namespace").peekText(), namespace)
	if group, _, grouped := strings.Cut(o.APIVersion, "/"); grouped {
		o.Group = group
	}
	o.Created, _ = time.Parse(time.RFC3339, meta.Key("creationTimestamp").peekText()) // files have none
	for _, name := range meta.Key("labels").Keys() {
		o.Labels[name] = meta.Key("labels").Key(name).peekText()
	}
	return o
}

// Touched reports whether any field was read, or has a finding. Either marks the root of the object, "", as a visited parent.
func (o *Object) Touched() bool { return o.visitedParents[""] }

// Copy returns a deep copy of the manifest, with its namespace filled in.
func (o *Object) Copy() Map {
	manifest := ToMap(o.value)
	if meta, ok := manifest["metadata"].(Map); ok && o.Namespace != "" {
		meta["namespace"] = o.Namespace
	}
	return manifest
}

// ToMap converts a struct or map to generic JSON values, which also makes a deep copy.
func ToMap(value any) Map {
	out := Map{}
	_ = json.Unmarshal([]byte(report.CompactJSON(value)), &out) // callers pass structs and mappings
	return out
}

type objectID struct{ group, kind, namespace, name string }

// Input holds the objects for one conversion.
type Input struct {
	// IsFromCluster is set if the input comes from a cluster instead of files. A missing object then really does not exist.
	IsFromCluster bool
	// FetchSecret reads a Secret from the cluster, and returns nil if there is none. The field may be nil.
	FetchSecret func(snapshot.Key) Map
	// Findings are about the input itself.
	Findings []report.Finding
	// UnparsablePolicies holds the text of each policy whose targets could not be parsed, by its place in the input. Any route that the text
	// mentions fails closed, because it may be a target.
	UnparsablePolicies map[string]string
	// Versions has the apiVersion that the cluster serves for each kind of Gateway API. Add fills in those that it sees.
	Versions map[string]string

	kinds        []Kind
	objects      map[objectID]*Object
	sortedByKind map[string][]*Object
	secrets      map[snapshot.Key]*Object
	// secretLines holds the lines of the Secrets that a converter has read. They are redacted in the output.
	secretLines map[string]bool
	// disclosed holds the lines that are not redacted: harmless values, such as a token issuer, that the user has allowed with --with-secrets.
	disclosed map[string]bool
	accepted  report.Accepted
}

// NewInput returns an empty Input. It accepts Secrets, and the kinds that are needed to migrate from the given gateway products.
func NewInput(products []Product) *Input {
	return &Input{
		UnparsablePolicies: map[string]string{}, Versions: map[string]string{}, kinds: Kinds(products), objects: map[objectID]*Object{},
		sortedByKind: map[string][]*Object{},
		secrets:      map[snapshot.Key]*Object{}, secretLines: map[string]bool{}, disclosed: map[string]bool{},
	}
}

// Reads reports whether Add stores objects of a kind, in any API group.
func (in *Input) Reads(kind string) bool {
	return slices.ContainsFunc(in.kinds, func(k Kind) bool { return k.Kind == kind })
}

// Add stores an object, unless its kind is not needed or an earlier migration has written it. If two objects have the same kind, namespace
// and name, the first one is used.
func (in *Input) Add(o *Object) {
	if o.Annotation(FromAnnotation).Exists() || o.Name == "" {
		return
	}
	if o.Kind == "Secret" && o.Group == "" {
		key := snapshot.Key{Namespace: o.Namespace, Name: o.Name}
		if in.secrets[key] == nil && !o.Key("sops").Exists() { // Skip a Secret whose values SOPS has encrypted.
			in.secrets[key] = o
		}
		return
	}
	at := slices.IndexFunc(in.kinds, func(k Kind) bool { return k.Group == o.Group && k.Kind == o.Kind })
	if at < 0 {
		return
	}
	if in.kinds[at].ClusterScoped {
		o.Namespace = ""
	}
	if o.Group == snapshot.GatewayGroup {
		in.Versions[o.Kind] = cmp.Or(in.Versions[o.Kind], o.APIVersion)
	}
	key := objectID{o.Group, o.Kind, o.Namespace, o.Name}
	if first := in.objects[key]; first == nil {
		o.accepted = in.accepted
		in.objects[key] = o
		delete(in.sortedByKind, o.Kind)
	} else if o.Origin != "" && report.CompactJSON(first.Copy()) != report.CompactJSON(o.Copy()) {
		first.reportDuplicate(o, in.kinds[at])
	}
}

// The migration converts o and ignores other, but cannot know which of them the cluster has.
func (o *Object) reportDuplicate(other *Object, kind Kind) {
	const message = "this object is also in %s, with different content; pass each object only once, in the version that the cluster has"
	wholeObject := Field{object: o, path: "metadata.name"}
	if o.Kind == "Service" && o.differsInProductAnnotation(other) {
		wholeObject.FailClosed(message, other.Origin)
		return
	}
	// Most objects of the following kinds have nothing to do with the gateway. So only record the duplicate in UnreliableReason, which is
	// reported later if a converter reads the object.
	generalKinds := []string{"Namespace", "ConfigMap", "Certificate", "Application", "HelmRelease", "OCIRepository"}
	isReadForNetworkPolicies := netpol.Reads(o.Group, o.Kind) // true for network policies, Services and workloads
	if isReadForNetworkPolicies || slices.Contains(generalKinds, o.Kind) {
		o.UnreliableReason = fmt.Sprintf(message, other.Origin)
		return
	}
	if o.mayDifferInAccessControl(other, kind) {
		wholeObject.FailClosed(message, other.Origin)
	} else {
		wholeObject.Differs(message, other.Origin)
	}
}

// An annotation of a gateway product, such as konghq.com/plugins, may restrict access.
func (o *Object) differsInProductAnnotation(other *Object) bool {
	const anyPrefix = ""
	allAnnotations := append(o.Annotations(anyPrefix), other.Annotations(anyPrefix)...)
	productAnnotationDiffers := func(name string) bool {
		return productOf(name) != nil && o.Annotation(name).peekText() != other.Annotation(name).peekText()
	}
	return slices.ContainsFunc(allAnnotations, productAnnotationDiffers)
}

func (o *Object) mayDifferInAccessControl(other *Object, kind Kind) bool {
	// A difference in a Gateway API object other than a route is assumed to be harmless.
	isGatewayAPINonRoute := o.Group == snapshot.GatewayGroup && !slices.Contains(RouteKinds(), o.Kind)
	specIsDeclaredHarmless := slices.Contains(kind.Harmless, "spec")
	if isGatewayAPINonRoute || specIsDeclaredHarmless {
		return false
	}
	if _, isPolicy := snapshot.ForeignKind(o.APIVersion, o.Kind); isPolicy || o.Kind != "Ingress" {
		return true
	}
	annotationsOf := func(x *Object) string { return report.CompactJSON(x.Get("metadata.annotations").value) }
	return annotationsOf(o) != annotationsOf(other)
}

func (in *Input) Objects(kind string) []*Object {
	if _, known := in.sortedByKind[kind]; !known {
		var all []*Object
		for key, o := range in.objects {
			if key.kind == kind {
				all = append(all, o)
			}
		}
		slices.SortFunc(all, compareObjects)
		in.sortedByKind[kind] = all
	}
	return slices.Clone(in.sortedByKind[kind])
}

func compareObjects(a, b *Object) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Group, b.Group))
}

func (in *Input) all() []*Object { return slices.SortedFunc(maps.Values(in.objects), compareObjects) }

func (in *Input) Secret(key snapshot.Key) *Object {
	if _, cached := in.secrets[key]; !cached && in.FetchSecret != nil {
		in.secrets[key] = nil // Cache a miss too, so that the cluster is asked only once.
		if key.Name != "" {
			if manifest := in.FetchSecret(key); manifest != nil {
				in.secrets[key] = NewObject("", manifest, key.Namespace)
			}
		}
	}
	return in.secrets[key]
}

// SecretData returns the decoded entries of a Secret. It returns false if the Secret is missing, or holds placeholders instead of base64.
func (in *Input) SecretData(key snapshot.Key) (map[string]string, bool) {
	o := in.Secret(key)
	data := map[string]string{}
	if o == nil {
		return nil, false
	}
	for _, name := range o.Key("data").Keys() {
		value, err := base64.StdEncoding.DecodeString(o.Key("data").Key(name).peekText())
		if err != nil { // The file has a placeholder, such as CHANGE_ME, instead of the real value.
			return nil, false
		}
		data[name] = string(value)
	}
	for _, name := range o.Key("stringData").Keys() {
		data[name] = o.Key("stringData").Key(name).peekText()
	}
	return data, true
}

// Redactor returns a replacer that hides the Secret values that converters have read. It skips values that also appear in ordinary
// objects, and short values, which would match by chance.
func (in *Input) Redactor() *strings.Replacer {
	const minLength = 8
	var public strings.Builder
	for _, o := range in.objects {
		if len(in.secretLines) > 0 {
			public.WriteString(report.CompactJSON(o.value))
		}
	}
	var pairs []string
	// The replacer prefers earlier pairs. In reverse sorted order, a line comes before any shorter line that is a prefix of it.
	for _, line := range slices.Backward(slices.Sorted(maps.Keys(in.secretLines))) {
		if len(line) < minLength || in.disclosed[line] {
			continue
		}
		if !strings.Contains(public.String(), line) {
			pairs = append(pairs, line, "HIDDEN")
		}
	}
	return strings.NewReplacer(pairs...)
}
