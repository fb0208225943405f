package manifests

import (
	"slices"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/snapshot"
)

// Each case has the content of a file named "f", and one line for each object or fault that the snapshot must have.
func TestParse(t *testing.T) {
	for _, c := range []struct {
		name, in string
		want     []string
	}{
		{"empty", "", nil},
		{"comments only", "# nothing\n---\n# here\n...\n", nil},
		{"null", "null\n---\n~\n", nil},
		{"directive", "%YAML 1.1\n---\n" + serviceManifest, []string{"Service default/web @f:3"}},
		{"byte order mark and CRLF", "\xef\xbb\xbf" + strings.ReplaceAll(serviceManifest, "\n", "\r\n"), []string{"Service default/web @f:1"}},
		{"several documents", "# shop\n" + ingress("shop", "shop.test") + "---\n\n" + serviceManifest + "---\n", []string{
			"Ingress default/shop shop.test @f:2", "Service default/web @f:20",
		}},
		{
			"on the line of the marker", "--- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}\n--- # end\n",
			[]string{"Service default/web @f:1"},
		},
		{
			"marker inside a block", "apiVersion: v1\nkind: Secret\nmetadata: {name: a}\nstringData:\n  x: |\n    ---\n    y\n",
			[]string{"Secret default/a @f:1"},
		},
		{
			// The file has two JSON objects. The name of the second is half a surrogate pair, which decodes to U+FFFD.
			"JSON",
			"\n{\"apiVersion\":\"v1\",\"kind\":\"Service\",\"metadata\":{\"name\":\"web\"},\n\t\"spec\":{\"ports\":[{\"port\":80}]}}\n" +
				"{\"apiVersion\":\"v1\",\"kind\":\"Secret\",\"metadata\":{\"name\":\"\\ud83d\"}}", []string{
				"Service default/web @f:2",
				"fault f:4 Secret default/\ufffd: metadata.name: \"\ufffd\" is not a name: write lower-case letters, digits, '-' and '.', at most 253",
			},
		},
		{
			"JSON, broken", "{\"apiVersion\":\"v1\",\n \"kind\": ]}",
			[]string{"fault f:2: this is not JSON: invalid character looking for beginning of value"},
		},
		{"JSON, cut off", "{\"apiVersion\":\"v1\",\n", []string{"fault f:2: this is not JSON: unexpected EOF"}},
		{"YAML that begins like JSON", "{\"apiVersion\": v1, kind: Secret, metadata: {name: a}}", []string{"Secret default/a @f:1"}},
		{
			"List",
			"apiVersion: v1\nkind: List\nitems:\n- apiVersion: v1\n  kind: Service\n  metadata: {name: a, namespace: shop}\n" +
				"  spec: {ports: [{port: 1}]}\n- apiVersion: apps/v1\n  kind: Deployment\n  metadata: {name: a}\n", []string{
				"Service shop/a @f:4",
				"warning manifests: objects of these kinds are not read: Deployment (1); headgate reads " + kindNames(),
			},
		},
		{
			"typed list",
			"apiVersion: networking.k8s.io/v1\nkind: IngressClassList\nmetadata: {}\nitems:\n- metadata: {name: headgate}\n" +
				"  spec: {controller: headgate.io/ingress}\n", []string{"IngressClass headgate @f:5"},
		},
		{"list of nonsense", "apiVersion: v1\nkind: List\nitems: {a: b}\n", []string{"fault f:3 List: items: must be a list of objects"}},
		{
			"not an object", "- a\n- b\n",
			[]string{"fault f:1: this is not a Kubernetes object: write a mapping with apiVersion, kind and metadata"},
		},
		{
			"a name that YAML reads as a boolean", "apiVersion: v1\nkind: Service\nmetadata:\n  name: off\n",
			[]string{"fault f:4 Service: metadata.name: is of type bool: write a text (put numbers, true and false into quotes)"},
		},
		{
			"a namespace that YAML reads as a number", "apiVersion: v1\nkind: Service\nmetadata:\n  name: a\n  namespace: 1\n",
			[]string{"fault f:5 Service: metadata.namespace: is of type number: write a text (put numbers, true and false into quotes)"},
		},
		{
			"metadata that is a list", "apiVersion: v1\nkind: Service\nmetadata: [a]\n",
			[]string{"fault f:3 Service: metadata: is of type array: write a mapping"},
		},
		{
			"no kind", "metadata: {name: a}\n",
			[]string{"fault f:1: apiVersion or kind is missing: write, for example, apiVersion: networking.k8s.io/v1 and kind: Ingress"},
		},
		{"kind in lower case", "apiVersion: networking.k8s.io/v1\nkind: ingress\nmetadata: {name: a}\n", []string{
			"fault f:1 ingress a: there is no kind ingress in apiVersion networking.k8s.io/v1: write apiVersion: " +
				"networking.k8s.io/v1 and kind: Ingress",
		}},
		{"wrong group", "apiVersion: v1\nkind: Ingress\nmetadata: {name: a}\n", []string{
			"fault f:1 Ingress a: there is no kind Ingress in apiVersion v1: write apiVersion: networking.k8s.io/v1 and kind: Ingress",
		}},
		{
			"a kind named Service in another API group",
			"apiVersion: serving.knative.dev/v1\nkind: Service\nmetadata: {name: a}\n---\napiVersion: serving.knative.dev/v1\nkind: Service\n" +
				"metadata: {name: b}\n", []string{
				"warning manifests: objects of these kinds are not read: Service (2); headgate reads " + kindNames(),
			},
		},
		{
			"syntax error in the second document", serviceManifest + "---\na: b: c\n",
			[]string{"fault f:7: this is not YAML: mapping values are not allowed in this context"},
		},
		{
			"key twice", "apiVersion: v1\nkind: Service\nkind: Secret\n",
			[]string{"fault f:3: this is not YAML: key \"kind\" already set in map: remove one, or write --- between documents"},
		},
		{
			"no name", "apiVersion: v1\nkind: Secret\nmetadata: {generateName: a}\n",
			[]string{"fault f:3 Secret default/: metadata.name: is missing: give the object a name"},
		},
		{"bad names", "apiVersion: v1\nkind: Secret\nmetadata:\n  name: A_b\n  namespace: a.b\n", []string{
			"fault f:4 Secret a.b/A_b: metadata.name: \"A_b\" is not a name: write lower-case letters, digits, '-' and '.', at most 253",
			"fault f:5 Secret a.b/A_b: metadata.namespace: \"a.b\" is not a namespace: write lower-case letters, digits and '-', at most 63",
		}},
		{
			"class with a namespace",
			"apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: a, namespace: b}\nspec: {controller: x.io/y}\n", []string{
				"fault f:3 IngressClass a: metadata.namespace: an object of this kind has no namespace: remove it",
			},
		},
		{"class without controller", "apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: a}\nspec: {}\n", []string{
			"fault f:4 IngressClass a: spec.controller: is missing: write controller: headgate.io/ingress",
		}},
		{
			"status and managed fields are fine",
			"apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: a, uid: u, resourceVersion: \"7\", creationTimestamp: null, " +
				"managedFields: [{manager: kubectl}]}\nspec: {defaultBackend: {service: {name: web, port: {name: http}}}}\n" +
				"status: {loadBalancer: {}}\n", []string{"Ingress default/a - @f:1"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			expectSnapshot(t, snapshotOf(t, c.in), c.want...)
		})
	}
}

func snapshotOf(t *testing.T, content string) *snapshot.Snapshot {
	t.Helper()
	env := newTestEnv(t, Config{})
	// Put the parsed file directly into the source, without writing it to disk. The source always merges a file with its previous version.
	noPreviousVersion := parsed{}
	env.source.folders[0].files["f"] = &file{parsed: parse("f", []byte(content)).mergeWith(noPreviousVersion)}
	env.source.folders[0].sortFiles()
	return env.source.assemble(noon)
}

func TestErrorsNameFieldAndLine(t *testing.T) {
	// Each case has a name, a manifest with one mistake, and the expected error. Many cases put the mistake into this valid Ingress:
	//
	//	 1  apiVersion: networking.k8s.io/v1
	//	 2  kind: Ingress
	//	 3  metadata:
	//	 4    name: a
	//	 5  spec:
	//	 6    rules:
	//	 7    - host: a.test
	//	 8      http:
	//	 9        paths:
	//	10        - path: /
	//	11          pathType: Prefix
	//	12          backend:
	//	13            service:
	//	14              name: web
	//	15              port:
	//	16                number: 80
	base := ingress("a", "a.test")
	for _, c := range []struct {
		name, in, want string
	}{
		{"unknown field", strings.Replace(base, "pathType", "pathtype", 1),
			"fault f:11 Ingress default/a: spec.rules[0].http.paths[0].pathtype: there is no such field: " +
				"correct its spelling (capitals count) or remove it"},
		{"path type missing", strings.Replace(base, "        pathType: Prefix\n", "", 1),
			"fault f:10 Ingress default/a: spec.rules[0].http.paths[0].pathType: is missing: write pathType: Prefix (or Exact, " +
				"or ImplementationSpecific)"},
		{"path type unknown", strings.Replace(base, "Prefix", "Regex", 1),
			"fault f:11 Ingress default/a: spec.rules[0].http.paths[0].pathType: \"Regex\" is not a path type: write Prefix, " +
				"Exact or ImplementationSpecific"},
		{"path without slash", strings.Replace(base, "path: /", "path: a", 1),
			"fault f:10 Ingress default/a: spec.rules[0].http.paths[0].path: \"a\" does not begin with a slash: write \"/a\""},
		{"port out of range", strings.Replace(base, "number: 80", "number: 70000", 1),
			"fault f:16 Ingress default/a: spec.rules[0].http.paths[0].backend.service.port.number: 70000 is not a port: write 1 to 65535"},
		{"port as text", strings.Replace(base, "number: 80", "number: \"80\"", 1),
			"fault f:16 Ingress default/a: spec.rules.http.paths.backend.service.port.number: is of type string: " +
				"write a whole number, without quotes"},
		{"port too large for its type", strings.Replace(base, "number: 80", "number: 5000000000", 1),
			"fault f:16 Ingress default/a: spec.rules.http.paths.backend.service.port.number: the number does not fit: " +
				"write a whole number, without quotes"},
		{"no port", strings.Replace(base, "            port:\n              number: 80\n", "", 1),
			"fault f:13 Ingress default/a: spec.rules[0].http.paths[0].backend.service.port: is missing: write port: {number: " +
				"…} or port: {name: …}"},
		{"annotation is a bool", strings.Replace(base, "  name: a\n", "  name: a\n  annotations: {x: true}\n", 1),
			"fault f:5 Ingress default/a: metadata.annotations: is of type bool: write a text (put numbers, true and false into quotes)"},
		{"service without ports", "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {}\n",
			"fault f:4 Service default/a: spec.ports: is missing: write at least one port"},
		{
			"two ports, a name missing",
			"apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec:\n  ports:\n  - {port: 80, name: a}\n  - port: 81\n",
			"fault f:7 Service default/a: spec.ports[1].name: is missing: with more than one port, each needs a name",
		},
		{"protocol", "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec:\n  ports:\n  - port: 80\n    protocol: tcp\n",
			"fault f:7 Service default/a: spec.ports[0].protocol: \"tcp\" is not a protocol: write TCP, UDP or SCTP"},
		{"external name missing", "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {type: ExternalName}\n",
			"fault f:4 Service default/a: spec.externalName: is missing: write the DNS name that the Service stands for"},
		{"secret not base64", "apiVersion: v1\nkind: Secret\nmetadata: {name: a}\ndata: {x: \"!\"}\n",
			"fault f:1 Secret default/a: a value is not base64: encode it"},
		{"slice without service", "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: a}\naddressType: IPv4\nendpoints: []\n",
			"fault f:3 EndpointSlice default/a: metadata.labels: says no Service: write the label kubernetes.io/service-name: NAME"},
		{"slice of names", "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: a}\naddressType: FQDN\nendpoints: []\n",
			"fault f:4 EndpointSlice default/a: addressType: slices of type FQDN have no addresses and are not served: " +
				"write a Service of type ExternalName"},
		{
			"address of the other family",
			"apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: a, labels: {kubernetes.io/service-name: web}}\n" +
				"addressType: IPv6\nendpoints:\n- addresses: [10.0.0.1]\n",
			"fault f:6 EndpointSlice default/a: endpoints[0].addresses[0]: \"10.0.0.1\" is not an IPv6 address: write one, or correct addressType",
		},
		{"old version, port", "apiVersion: extensions/v1beta1\nkind: Ingress\nmetadata: {name: a}\nspec:\n  backend:\n    serviceName: web\n",
			"fault f:5 Ingress default/a: spec.backend.servicePort: write the number (1 to 65535) or the name of a port of the Service"},
	} {
		t.Run(c.name, func(t *testing.T) {
			expectSnapshot(t, snapshotOf(t, c.in), c.want)
		})
	}
}

// Manifests get the API server's defaults, and stringData overrides data. The base64 values below are "old" and "kept".
func TestDefaults(t *testing.T) {
	s := snapshotOf(t, serviceManifest+`---
apiVersion: v1
kind: Secret
metadata: {name: merged, creationTimestamp: "2020-01-01T00:00:00Z"}
data: {a: b2xk, b: a2VwdA==}
stringData: {a: new}
---
apiVersion: v1
kind: Secret
metadata: {name: tls}
type: kubernetes.io/tls
`)
	if port := s.Services[0].Ports[0]; port.Protocol != "TCP" || s.Services[0].Type != snapshot.ServiceClusterIP {
		t.Errorf("want the type ClusterIP and the protocol TCP, got %+v", s.Services[0])
	}
	merged, tls := s.Secrets[0], s.Secrets[1]
	if string(merged.Data["a"]) != "new" || string(merged.Data["b"]) != "kept" || merged.Type != "Opaque" {
		t.Errorf("secret: type %s, a %q, b %q", merged.Type, []byte(merged.Data["a"]), []byte(merged.Data["b"]))
	}
	if tls.Type != "kubernetes.io/tls" {
		t.Errorf("type %s", tls.Type)
	}
	if want := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC); !merged.Created.Equal(want) {
		t.Errorf("want the creationTimestamp from the manifest, got %v", merged.Created)
	}
	if !tls.Created.Equal(noon) {
		t.Errorf("without a creationTimestamp, want the first-seen time, got %v", tls.Created)
	}
}

func TestOldVersionsAreConverted(t *testing.T) {
	s := snapshotOf(t, `apiVersion: networking.k8s.io/v1beta1
kind: Ingress
metadata: {name: old, annotations: {kubernetes.io/ingress.class: headgate}}
spec:
  ingressClassName: x
  backend: {serviceName: web, servicePort: http}
  tls: [{hosts: [a.test], secretName: s}]
  rules:
  - host: a.test
    http:
      paths:
      - backend: {serviceName: web, servicePort: 80}
      - path: /b
        pathType: Exact
        backend: {resource: {kind: Bucket, name: b}}
---
apiVersion: networking.k8s.io/v1beta1
kind: IngressClass
metadata: {name: x}
spec: {controller: headgate.io/ingress}
`)
	expectSnapshot(t, s, "Ingress default/old a.test @f:1", "IngressClass x @f:17",
		"warning f:1 Ingress default/old: networking.k8s.io/v1beta1 is an old version that no cluster serves any more; it was converted: "+
			"write apiVersion: networking.k8s.io/v1",
		"warning f:17 IngressClass x: networking.k8s.io/v1beta1 is an old version that no cluster serves any more; it was converted: "+
			"write apiVersion: networking.k8s.io/v1")
	spec := s.Ingresses[0].Spec
	first, second := spec.Rules[0].HTTP.Paths[0], spec.Rules[0].HTTP.Paths[1]
	for _, field := range []struct {
		name      string
		got, want any
	}{
		{"port of the default backend", spec.DefaultBackend.Service.Port.Name, "http"},
		{"TLS Secret", spec.TLS[0].SecretName, "s"},
		{"class", *spec.IngressClassName, "x"},
		{"type of the first path", *first.PathType, networkingv1.PathTypeImplementationSpecific},
		{"port of the first path", first.Backend.Service.Port.Number, int32(80)},
		{"type of the second path", *second.PathType, networkingv1.PathTypeExact},
		{"resource of the second path", second.Backend.Resource.Name, "b"},
	} {
		if field.got != field.want {
			t.Errorf("%s: converted to %v, want %v", field.name, field.got, field.want)
		}
	}
}

// A syntax error must be reported as a JSON or a YAML error, depending on which format the file was probably meant to have.
func TestSyntaxErrorNamesTheIntendedFormat(t *testing.T) {
	for _, c := range []struct{ file, text, want string }{
		{"a.json", "{\"a\": 1,\n b: [}", "a.json:2: this is not JSON"},
		{"a.yaml", "{\"a\": 1,\n \"b\": [}", "a.yaml:2: this is not JSON"},
		{"a.yaml", "{\"a\": 1}\n---\nkind: Service\nb: c: d\n", "a.yaml:4: this is not YAML"},
		{"a.yaml", "{\"a\": 1,\n b: c: [}\n", "a.yaml:2: this is not YAML"},
		{"a.yml", "{\"a\": 1, # why\n # more\n \"b\": }}\n", "a.yml:"}, // here, any error is accepted
		{"a.yaml", "a: b: c\n", "a.yaml:1: this is not YAML"},
	} {
		env := newTestEnv(t, Config{})
		env.write(c.file, c.text)
		got := describeSnapshot(env.scan())
		if len(got) != 1 || !strings.HasPrefix(got[0], "fault "+c.want) {
			t.Errorf("%s %q: %q, want %q", c.file, c.text, got, c.want)
		}
	}
}

// FuzzParse checks that no content causes a panic, that each valid object has a name and an origin, and that parsing the same content
// again keeps the objects' pointers.
func FuzzParse(f *testing.F) {
	f.Add([]byte(serviceManifest))
	f.Add([]byte(ingress("a", "a.test") + "---\n" + serviceManifest))
	f.Add([]byte("apiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: Secret, metadata: {name: a}, stringData: {a: b}}\n"))
	f.Add([]byte("{\"apiVersion\":\"v1\",\"kind\":\"Service\",\"metadata\":{\"name\":\"a\"},\"spec\":{\"ports\":[{\"port\":1}]}}"))
	f.Add([]byte("apiVersion: extensions/v1beta1\nkind: Ingress\nmetadata: {name: a}\nspec: {backend: {serviceName: a, servicePort: b}}\n"))
	f.Add([]byte("apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: a, labels: {kubernetes.io/service-name: web}}\n" +
		"addressType: IPv4\nendpoints: [{addresses: [10.0.0.1]}]\nports: [{port: 80}]\n"))
	f.Add([]byte("a: &a [*a]\n"))
	f.Add([]byte("--- --- ---\n...\n%\n"))
	f.Add([]byte("apiVersion: v1\nkind: List\nitems: &x\n- *x\n"))
	f.Fuzz(func(t *testing.T, content []byte) {
		r := parse("f", content)
		for _, o := range r.objects {
			if o.id.key.Name == "" || o.meta().Origin == "" || o.meta().Key != o.id.key {
				t.Errorf("object %+v", o.meta())
			}
		}
		again := parse("f", content).mergeWith(r.parsed)
		for i, o := range again.objects {
			if !slices.Contains(r.objects, o) {
				t.Errorf("object %d lost its pointer", i)
			}
		}
	})
}

// An invalid Ingress is followed by an invalid list. The list must not affect the draft of the Ingress.
//
// A draft normally saves the manifest's text, so that the parser can rebuild the draft after a restart. The items of an invalid list are
// the exception: addDraft erases their texts, because an item might pass as valid without its list. The test checks that addDraft does not
// erase the text of the Ingress too.
func TestInvalidListKeepsTheTextOfEarlierDrafts(t *testing.T) {
	const (
		invalidIngress = `{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "shop"}, "spec": {"rules": 1}}`
		// headgate does not read Jobs, so this list adds no draft.
		invalidList = `{"kind": "List", "itemz": [{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "backup"}}]}`
	)
	var result parseResult
	result.addDraft("site.json", document{json: []byte(invalidIngress)})
	result.addDraft("site.json", document{json: []byte(invalidList)})
	if len(result.drafts) != 1 {
		t.Fatalf("got %d drafts, want only that of the Ingress", len(result.drafts))
	}
	if got := string(result.drafts[0].savedText.json); got != invalidIngress {
		t.Errorf("the saved text of the Ingress is %q, want its manifest", got)
	}
}
