package ingressnginx

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/internal/textfile"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/netpol"
	"headgate/sync/source/manifests"
)

// ListedKinds returns the Kubernetes kinds that the migration lists when it reads a cluster. ConfigMaps and non-TLS Secrets are not listed:
// the caller fetches only those that MissingReferences returns. The text in IfUnreadable tells the user what the report lacks if a kind
// cannot be listed.
func ListedKinds() []framework.Kind {
	const controllersNotFound = "controllers of this kind are not found"
	certificates := framework.SecretKind()
	certificates.FieldSelector = "type=kubernetes.io/tls"
	return append([]framework.Kind{
		{Kind: "Ingress", Group: "networking.k8s.io", Resource: "ingresses"},
		{Kind: "IngressClass", Group: "networking.k8s.io", Resource: "ingressclasses"},
		{Kind: "Service", Resource: "services"},
		{Kind: "Deployment", Group: "apps", Resource: "deployments", IfUnreadable: controllersNotFound},
		{Kind: "DaemonSet", Group: "apps", Resource: "daemonsets", IfUnreadable: controllersNotFound},
		certificates,
		{Kind: "Namespace", Resource: "namespaces", IfUnreadable: "--watch-namespace-selector cannot be followed"},
		{Kind: "EndpointSlice", Group: "discovery.k8s.io", Resource: "endpointslices",
			IfUnreadable:  "endpoints that are written by hand are not checked",
			LabelSelector: "endpointslice.kubernetes.io/managed-by!=endpointslice-controller.k8s.io"},
		{Kind: "ValidatingWebhookConfiguration", Group: "admissionregistration.k8s.io", Resource: "validatingwebhookconfigurations",
			IfUnreadable: "the plan lacks the step that turns the webhook of ingress-nginx off"},
	}, framework.NetworkPolicyKinds()...)
}

func allKinds() []framework.Kind {
	configMaps := framework.Kind{Kind: "ConfigMap", Resource: "configmaps", IfUnreadable: "the settings and headers in them are not checked"}
	return append(ListedKinds(), configMaps)
}

// KindOf returns the kind of an object that MissingReferences has returned.
func KindOf(ref Ref) framework.Kind {
	kinds := allKinds()
	return kinds[slices.IndexFunc(kinds, func(k framework.Kind) bool { return k.Kind == ref.Kind })]
}

// Ref identifies a Kubernetes object by kind, namespace and name.
type Ref struct {
	Kind string
	snapshot.Key
}

func (r Ref) String() string { return r.Kind + " " + r.Key.String() }

func (r Ref) compare(other Ref) int {
	return cmp.Or(r.Compare(other.Key), cmp.Compare(r.Kind, other.Kind))
}

// Input collects the Kubernetes objects of an ingress-nginx installation from files and from a cluster. If two objects have the same
// kind, namespace and name, the first one wins.
type Input struct {
	fromCluster bool                                        // at least one object came from an API server
	seen        map[Ref]bool                                // all objects that were added, including invalid ones
	objects     map[string]map[snapshot.Key]snapshot.Object // by kind, then by name
	parseErrors map[Ref][]snapshot.Fault                    // errors in the manifests of invalid objects
	// unreadableKinds holds the kinds that could not be read from the cluster.
	unreadableKinds map[string]bool
	findings        []Finding
	// firstManifests holds the first manifest of each object in the files, to detect duplicates.
	firstManifests map[Ref]manifests.Raw
	// While the files are read, a variable such as ${DOMAIN} may be replaced by a placeholder. This replacer puts the variables back
	// into the report. It may be nil.
	variableRestorer *strings.Replacer

	controllers     []*controller // the Deployments and DaemonSets that run ingress-nginx
	services        map[snapshot.Key]*corev1.Service
	unreadParts     map[snapshot.Key][]obstacle // of the Helm release of each controller
	settings        []gitops.Setting
	networkPolicies *netpol.Policies
	webhooks        []*admissionregistrationv1.ValidatingWebhookConfiguration
}

// NewInput returns an empty Input.
func NewInput() *Input {
	return &Input{
		seen: map[Ref]bool{}, objects: map[string]map[snapshot.Key]snapshot.Object{}, parseErrors: map[Ref][]snapshot.Fault{},
		unreadableKinds: map[string]bool{}, unreadParts: map[snapshot.Key][]obstacle{},
		services: map[snapshot.Key]*corev1.Service{}, networkPolicies: netpol.New(), firstManifests: map[Ref]manifests.Raw{},
	}
}

// addRaw adds an object of a file. added is false if the object is a duplicate, or of a kind that the migration does not read. It is true
// for an invalid object, whose errors are then in in.parseErrors.
func (in *Input) addRaw(raw manifests.Raw) (ref Ref, added bool) {
	in.networkPolicies.Add(raw.Key.Namespace, raw.JSON)
	if slices.Contains([]string{"IngressClass", "Namespace", "ValidatingWebhookConfiguration"}, raw.Kind) { // cluster-scoped kinds
		raw.Key.Namespace = ""
	}
	ref = Ref{raw.Kind, raw.Key}
	if !isRelevantKind(raw) {
		return ref, false
	}
	if isDuplicate := in.recordAndCheckDuplicate(ref, raw); isDuplicate {
		return ref, false
	}
	object, faults := raw.Read()
	faults = slices.DeleteFunc(faults, func(f snapshot.Fault) bool { return f.Warning })
	if len(faults) > 0 {
		in.seen[ref] = true
		in.parseErrors[ref] = faults
	} else if err := in.add(ref, object, raw.JSON); err != nil {
		in.parseErrors[ref] = []snapshot.Fault{{Origin: raw.Origin, Message: textfile.ValueError(err)}}
	}
	return ref, true
}

// Differing duplicates get a finding, because the first may be only a Kustomize patch, and the real object would be ignored.
func (in *Input) recordAndCheckDuplicate(ref Ref, raw manifests.Raw) bool {
	first, found := in.firstManifests[ref]
	if !found {
		in.firstManifests[ref] = manifests.Raw{Origin: raw.Origin, JSON: raw.JSON}
	} else if !bytes.Equal(first.JSON, raw.JSON) {
		in.findings = append(in.findings, Finding{Level: Different, Subject: raw.Origin,
			Message: fmt.Sprintf("%s is also in %s, with different content, and only that version is used; "+
				"pass each object only once, in the version that the cluster has",
				ref, first.Origin)})
	}
	return found
}

// The API group is compared too, to skip other products' kinds of the same name, such as Knative's Service.
func isRelevantKind(raw manifests.Raw) bool {
	group, _, hasGroup := strings.Cut(raw.APIVersion, "/")
	return slices.ContainsFunc(allKinds(), func(k framework.Kind) bool {
		// Of the kinds that only in.networkPolicies needs, keep just the standard NetworkPolicy. A Ref has no API group, so Calico's
		// NetworkPolicy would otherwise look like a duplicate of a standard one with the same name.
		if k.OnlyForNetworkPolicies && k.Group != networkingv1.GroupName {
			return false
		}
		// An apiVersion without a group, such as "v1", is always accepted. "extensions" is the obsolete group of Ingresses and Deployments.
		groupMatches := !hasGroup || group == k.Group || group == "extensions"
		return k.Kind == raw.Kind && groupMatches
	})
}

// AddLive adds an object that an API server has sent, unless the files have an object of the same kind and name.
func (in *Input) AddLive(k framework.Kind, key snapshot.Key, content []byte) error {
	in.fromCluster = true
	if !in.networkPolicies.Has(k.Group, k.Kind, key) {
		in.networkPolicies.Add(key.Namespace, content)
	}
	ref := Ref{k.Kind, key}
	if k.OnlyForNetworkPolicies || in.seen[ref] {
		return nil
	}
	var object snapshot.Object
	if kind, known := snapshot.KindNamed(ref.Kind); known {
		apiObject := kind.New()
		if err := json.Unmarshal(content, apiObject); err != nil {
			return fmt.Errorf("read %s: %s", ref, textfile.ValueError(err))
		}
		object, _ = kind.Trim(apiObject) // converts to the daemon's form; an unusable object gives nil, and is skipped
	}
	if err := in.add(ref, object, content); err != nil {
		return fmt.Errorf("read %s: %s", ref, textfile.ValueError(err))
	}
	return nil
}

func (in *Input) AddUnreadable(k framework.Kind, finding Finding) {
	in.unreadableKinds[k.Kind] = true
	in.findings = append(in.findings, finding)
}

// object is the trimmed form that the headgate daemon works with, or nil if there is none. content is the full JSON, from which add decodes
// the details that only the migration needs.
func (in *Input) add(ref Ref, object snapshot.Object, content []byte) error {
	in.seen[ref] = true
	if object != nil {
		if in.objects[ref.Kind] == nil {
			in.objects[ref.Kind] = map[snapshot.Key]snapshot.Object{}
		}
		in.objects[ref.Kind][ref.Key] = object
	}
	switch ref.Kind {
	case "Ingress":
		// Keep the UID, even if it comes from a file. An Ingress with a UID already exists in a cluster. One without a UID has yet to be created,
		// and the API server will then assign it the default IngressClass if it names no class.
		return decode(ref, content, func(o *metav1.PartialObjectMetadata) {
			if object != nil {
				object.Metadata().UID = string(o.UID)
			}
		})
	case "Deployment", "DaemonSet":
		return decode(ref, content, func(w *workload) {
			if c := w.asController(ref); c != nil {
				in.controllers = append(in.controllers, c)
			}
		})
	case "Service":
		return decode(ref, content, func(s *corev1.Service) { in.services[ref.Key] = s })
	case "ValidatingWebhookConfiguration":
		return decode(ref, content, func(w *admissionregistrationv1.ValidatingWebhookConfiguration) { in.webhooks = append(in.webhooks, w) })
	}
	return nil
}

func decode[T any, P interface {
	*T
	SetNamespace(string)
}](ref Ref, content []byte, store func(P)) error {
	object := P(new(T))
	if err := json.Unmarshal(content, object); err != nil {
		return err
	}
	object.SetNamespace(ref.Namespace)
	store(object)
	return nil
}

func (in *Input) snapshot() *snapshot.Snapshot {
	s := &snapshot.Snapshot{}
	for _, kind := range snapshot.Kinds() {
		kind.Patch(s, in.objects[kind.Name])
	}
	return s
}

// MissingReferences lists the objects, such as Secrets and ConfigMaps, that the controllers or their Ingresses reference but that the
// input lacks. A ConfigMap may reference further ConfigMaps, so call it again after adding the results.
func (in *Input) MissingReferences(o Options) ([]Ref, error) {
	controllers, err := in.selectControllers(o.Controller)
	if err != nil {
		return nil, err
	}
	var all []Ref
	for _, oldController := range controllers {
		all = append(all, in.missingReferencesOf(oldController)...)
	}
	slices.SortFunc(all, Ref.compare)
	return slices.Compact(all), nil
}

func (in *Input) missingReferencesOf(old *controller) []Ref {
	m := &migration{input: in, objects: in.snapshot(), controller: old} // only used to read the controller's flags and ConfigMap
	wanted := map[Ref]bool{}
	want := func(kind string, names ...string) {
		for _, name := range names {
			if key, ok := config.ParseKey(name); ok {
				wanted[Ref{kind, key}] = true
			}
		}
	}
	want("Secret", old.flag("default-ssl-certificate"))
	want("ConfigMap", old.flag("configmap"), old.flag("tcp-services-configmap"), old.flag("udp-services-configmap"))
	want("ConfigMap", m.configMapValue("add-headers"), m.configMapValue("proxy-set-headers"))
	for _, ing := range m.objects.Ingresses {
		if m.controllerServes(ing) {
			for _, r := range m.references(ing) {
				want(r.Kind, r.Key.String())
			}
		}
	}
	maps.DeleteFunc(wanted, func(r Ref, _ bool) bool { return in.seen[r] })
	return slices.SortedFunc(maps.Keys(wanted), Ref.compare)
}

// The text claims that an object does not exist only if its kind could be read from a cluster.
func (in *Input) describeMissing(r Ref) string {
	if in.fromCluster && !in.unreadableKinds[r.Kind] {
		return "does not exist"
	}
	return "is not in the input"
}
