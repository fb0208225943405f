package manifests

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/internal/spelling"
)

// This file guesses what an invalid manifest was meant to say. The guess, called a draft, is only used to fail closed: if a broken Ingress
// asks for authentication, its paths must reject requests rather than fall through to an unprotected route.
//
// For example, wrong indentation puts an auth-url annotation directly below "metadata". That entry fits no field of an Ingress, so it
// becomes a "stray", the name for such entries in this file.

// These patterns work on raw text, for manifests that are not valid YAML. The first four capture a key and its value, and tolerate quotes.
var (
	// identifyingEntryPattern matches the lines that give an object's kind, name and hostnames, such as `kind: Ingress` or `"name" = web`.
	identifyingEntryPattern = lazyregexp.New(
		`(?m)^[ \t-]*["']?(apiVersion|kind|name|namespace|(?i:hostnames))["']?[ \t]*[:= ][ \t]*(.*)$`)
	// annotationPattern finds an annotation in any text, with the first word of its value, such as `example.com/auth-type: basic`.
	annotationPattern = lazyregexp.New(`([a-z0-9.-]+\.[a-z]+/[\w.-]+)["']?[ \t]*[:= ]\s*["']?([^\s"',}\\]*)`)
	// policiesPattern captures the whole list in the policies annotation, because any of its entries may restrict access.
	policiesPattern     = lazyregexp.New(`(headgate\.io/policies)["']?[ \t]*[:= ]\s*["'\[]*([^\n"'\]}\\]*)`)
	routingFieldPattern = lazyregexp.New(`\b(ingressClassName|host|path)["']?[ \t]*:[ \t]*["']?([^\s"',}]+)`)
	yamlComment         = lazyregexp.New(`(?m)(^|[ \t])#.*$`)
	// accessFilter matches the names of the Gateway API filters that can restrict access.
	accessFilter = lazyregexp.New(`(?i)external_?auth|extension_?ref`)
)

// guessObject reads an invalid document as its author probably meant it. It returns nil if the kind is unknown or needs no draft.
func guessObject(d document) (_ snapshot.Object, kind string) {
	text := yamlComment.ReplaceAll(d.text, nil)
	textEntries := identifyingEntriesOf(text)
	manifest := completeManifest(d.json, textEntries)
	liftSpec(manifest)
	if policy, kind := guessForeign(d, manifest); policy != nil {
		return policy, kind
	}
	guessedKind, known := guessKind(manifest)
	if !known {
		return nil, ""
	}
	if guessedKind.Name == snapshot.KindEdgePolicy { // Only the name is needed: routes that reference an invalid policy fail closed.
		var header metav1.PartialObjectMetadata
		decodeWhatFits(manifest, &header)
		return &snapshot.EdgePolicy{Namespace: header.Namespace, Name: header.Name}, guessedKind.Name
	}
	if guessedKind.Group == snapshot.GatewayGroup {
		snapshot.FitTypes(manifest)
	}
	apiObject := guessedKind.New()
	decodedJSON, strays := decodeWhatFits(manifest, apiObject)
	if guessedKind.Name == backendTLSPolicyKind {
		// Without the policy, its Services would get unencrypted requests. So return a policy with the same targets that is marked as unreadable,
		// which makes them fail closed.
		return unreadablePolicy(apiObject.(metav1.Object), d.json), guessedKind.Name
	}
	addAnnotations(apiObject.(metav1.Object), strays, text)
	switch apiObject := apiObject.(type) {
	case *networkingv1.Ingress:
		if d.json == nil { // Nothing could be parsed.
			specFromText(&apiObject.Spec, text)
		}
		recoverPaths(apiObject, strays)
	case *gatewayv1.Gateway:
		recoverClientValidation(apiObject, strays)
	case *gatewayv1.HTTPRoute:
		recoverHostnames(&apiObject.Spec.Hostnames, append(strays, textEntries))
	case *gatewayv1.GRPCRoute:
		recoverHostnames(&apiObject.Spec.Hostnames, append(strays, textEntries))
	}
	// If decoding has lost a filter that restricts access, it is unknown which rule the filter belongs to. So all rules must fail closed.
	filtersWritten := max(countAccessFilters(text), countAccessFilters(d.json))
	filtersDecoded := countAccessFilters(decodedJSON)
	if filtersDecoded < filtersWritten {
		makeAllRulesFailClosed(apiObject)
	}
	o, _ := guessedKind.Trim(apiObject)
	if hasListeners := guessedKind.Name == "Gateway" || guessedKind.Name == "ListenerSet"; hasListeners && o != nil {
		// A field of a newer Gateway API may restrict access.
		if asInCluster, _ := guessedKind.DecodeFromCluster(d.json); asInCluster != nil {
			o.Metadata().UnknownFields = asInCluster.Metadata().UnknownFields
		}
	}
	return o, guessedKind.Name
}

func identifyingEntriesOf(text []byte) map[string]any {
	entries := map[string]any{}
	// Go backwards, so that the first occurrence wins.
	for _, match := range slices.Backward(identifyingEntryPattern.FindAllSubmatch(text, -1)) {
		key, value := match[1], match[2]
		entries[string(key)] = string(bytes.Trim(value, `"', `))
	}
	return entries
}

// completeManifest decodes a document, and fills in what it lacks from textEntries, which were found in its raw text. A document that has
// metadata gets only its kind filled in.
//
// name and namespace are put at the top level, although they belong in metadata. decodeWhatFits moves them there later, like any other
// misplaced key.
func completeManifest(documentJSON []byte, textEntries map[string]any) map[string]any {
	var manifest map[string]any
	if json.Unmarshal(documentJSON, &manifest) != nil || manifest == nil {
		manifest = map[string]any{}
	}
	keys := []string{"apiVersion", "kind", "name", "namespace"}
	if _, hasMetadata := manifest["metadata"]; hasMetadata {
		keys = []string{"kind"}
	}
	for _, key := range keys {
		if manifest[key] == nil && textEntries[key] != nil {
			manifest[key] = textEntries[key]
		}
	}
	return manifest
}

// decodeWhatFits decodes as much of a manifest as fits the Go type of target. It returns that part as JSON, and the entries that fit
// nowhere.
func decodeWhatFits(manifest map[string]any, target any) (decodedJSON []byte, strays []any) {
	var decoder tolerantDecoder
	decodedJSON, _ = json.Marshal(decoder.fit(manifest, reflect.TypeOf(target)))
	_ = json.Unmarshal(decodedJSON, target) // A partial result is good enough.
	return decodedJSON, decoder.strays
}

func countAccessFilters(text []byte) int { return len(accessFilter.FindAll(text, -1)) }

// makeAllRulesFailClosed adds an empty, and therefore invalid, filter to each rule of a route.
func makeAllRulesFailClosed(apiObject any) {
	switch route := apiObject.(type) {
	case *gatewayv1.HTTPRoute:
		for i := range route.Spec.Rules {
			route.Spec.Rules[i].Filters = append(route.Spec.Rules[i].Filters, gatewayv1.HTTPRouteFilter{})
		}
	case *gatewayv1.GRPCRoute:
		for i := range route.Spec.Rules {
			route.Spec.Rules[i].Filters = append(route.Spec.Rules[i].Filters, gatewayv1.GRPCRouteFilter{})
		}
	}
}

// recoverClientValidation assumes that a Gateway asks for client certificates if a stray has a key such as "frontendValidation". Older
// versions of the Gateway API had that setting in another place, so it fits no field of the current version.
func recoverClientValidation(gateway *gatewayv1.Gateway, strays []any) {
	eachEntry(strays, func(key string, _ any) {
		if strings.Contains(strings.ToLower(key), "validation") {
			gateway.Spec.TLS = &gatewayv1.GatewayTLSConfig{
				Frontend: &gatewayv1.FrontendTLSConfig{Default: gatewayv1.TLSConfig{Validation: &gatewayv1.FrontendTLSValidation{}}},
			}
		}
	})
}

// liftSpec repairs an indentation mistake: it moves the spec or its fields from metadata to the top level.
func liftSpec(manifest map[string]any) {
	metadata, _ := manifest["metadata"].(map[string]any)
	for _, key := range []string{"spec", "rules", "ingressClassName", "defaultBackend", "parentRefs", "hostnames"} {
		if value, misplaced := metadata[key]; misplaced && manifest[key] == nil {
			manifest[key] = value
			delete(metadata, key)
		}
	}
}

func guessListItems(d document) (items []document) {
	var whole any
	_ = json.Unmarshal(d.json, &whole) // nil has no items
	// The list may be the document itself. If the document has no spec, the list may also be in any of its fields, because "items" may be
	// misspelled.
	lists := []any{whole}
	if fields, isMapping := whole.(map[string]any); isMapping && fields["spec"] == nil {
		for _, key := range slices.Sorted(maps.Keys(fields)) {
			lists = append(lists, fields[key])
		}
	}
	for _, value := range lists {
		list, _ := value.([]any)
		for _, item := range list {
			if asMap(item)["metadata"] != nil {
				raw, _ := json.Marshal(item)
				items = append(items, document{line: d.line, json: raw})
			}
		}
	}
	return items
}

func guessKind(manifest map[string]any) (snapshot.Kind, bool) {
	var typeMeta struct{ APIVersion, Kind string }
	fitted := new(tolerantDecoder).fit(manifest, reflect.TypeFor[metav1.TypeMeta]())
	raw, _ := json.Marshal(fitted)
	_ = json.Unmarshal(raw, &typeMeta)
	if typeMeta.Kind == "" { // Infer the kind: routes have parentRefs, and Ingresses have rules without parentRefs.
		spec := asMap(manifest["spec"])
		if spec["rules"] != nil {
			typeMeta.Kind = "Ingress"
		}
		if spec["parentRefs"] != nil {
			typeMeta.Kind = "HTTPRoute"
		}
	}
	k, known := closestKind(typeMeta.APIVersion, typeMeta.Kind)
	return k, known && roleOf(k.Name) != roleNone
}

// closestKind finds the supported kind that a name was meant to be. Ingresses and HTTP or gRPC routes may have up to two typos. The
// API group must be plausible too, because other projects use the same kind names. For example, "networking.k8s.io/v1 Ingres" is taken
// for an Ingress, but "serving.knative.dev/v1 Service" is not taken for a Service.
func closestKind(apiVersion, kindName string) (snapshot.Kind, bool) {
	const maxNameLength = 40 // limits the cost of computing edit distances
	group, _, hasGroup := strings.Cut(apiVersion, "/")
	if max(len(kindName), len(group)) > maxNameLength {
		return snapshot.Kind{}, false
	}
	// If the group is built into Kubernetes, the document cannot belong to another project, so the kind's name alone decides.
	mayBeCRD := hasGroup && strings.Contains(group, ".") // A CRD's group always has a dot, unlike "extensions".
	isBuiltInGroup := !mayBeCRD || group == "networking.k8s.io" || group == "discovery.k8s.io"
	for _, allowedTypos := range []int{0, 1, 2} { // Prefer the kind with the fewest typos.
		// Once typos are allowed, any other group of Kubernetes, such as "gateway.networking.k8s.io", is plausible too.
		otherKubernetesGroup := allowedTypos > 0 && strings.HasSuffix(group, ".k8s.io")
		for _, k := range snapshot.Kinds() {
			if k.Foreign() {
				continue
			}
			if allowedTypos > 0 && roleOf(k.Name) != roleProtectsPaths {
				continue
			}
			if spelling.Distance(strings.ToLower(kindName), strings.ToLower(k.BareName())) > allowedTypos {
				continue
			}
			if isBuiltInGroup || otherKubernetesGroup || spelling.Distance(group, k.Group) <= allowedTypos {
				return k, true
			}
		}
	}
	return snapshot.Kind{}, false
}

func addAnnotations(to metav1.Object, strays []any, text []byte) {
	annotations := maps.Collect(maps.All(to.GetAnnotations())) // a copy that, unlike the result of maps.Clone, is never nil
	add := func(key string, value any) {
		key = strings.TrimSpace(key)
		if annotations[key] == "" && strings.Contains(key, "/") { // An annotation's name has a prefix that ends in a slash.
			annotations[key] = asText(value)
		}
	}
	eachEntry(strays, add)
	// An annotation may also be hidden inside the value of a stray, so search the strays as text too.
	straysAsText, _ := json.Marshal(strays)
	policyMatches := policiesPattern.FindAllSubmatch(text, -1)
	annotationMatches := annotationPattern.FindAllSubmatch(append(straysAsText, text...), -1)
	for _, found := range slices.Concat(policyMatches, annotationMatches) {
		key, value := string(found[1]), string(found[2])
		add(key, value)
	}
	to.SetAnnotations(annotations)
}

// recoverHostnames fills an empty list from misplaced "hostnames" entries. It keeps even invalid names, because a route with no
// hostnames would match every host.
func recoverHostnames(names *[]gatewayv1.Hostname, entries []any) {
	wasEmpty := len(*names) == 0
	eachEntry(entries, func(key string, value any) {
		if wasEmpty && strings.EqualFold(key, "hostnames") {
			for name := range strings.SplitSeq(asText(value), ",") {
				*names = append(*names, gatewayv1.Hostname(strings.Trim(name, `[]"' `)))
			}
		}
	})
}

// specFromText fills an Ingress's spec from raw text. It is the last resort for a text that cannot be repaired. Each path belongs to the
// host before it.
func specFromText(spec *networkingv1.IngressSpec, text []byte) {
	const maxMatches = 4096
	for _, found := range routingFieldPattern.FindAllSubmatch(text, maxMatches) {
		key := string(found[1])
		value := string(found[2])
		if key == "ingressClassName" {
			spec.IngressClassName = &value
			continue
		}
		if key == "host" || spec.Rules == nil {
			spec.Rules = append(spec.Rules, networkingv1.IngressRule{
				IngressRuleValue: networkingv1.IngressRuleValue{HTTP: &networkingv1.HTTPIngressRuleValue{}},
			})
		}
		rule := &spec.Rules[len(spec.Rules)-1]
		if key == "host" {
			rule.Host = value
		} else {
			rule.HTTP.Paths = append(rule.HTTP.Paths, networkingv1.HTTPIngressPath{Path: value})
		}
	}
}

func recoverPaths(in *networkingv1.Ingress, strays []any) {
	var misplacedPaths []networkingv1.HTTPIngressPath
	eachEntry(strays, func(key string, value any) {
		// Any value that starts with "/" counts as a path, unless its key has a slash, as annotations do.
		text, _ := value.(string)
		looksLikePath := strings.HasPrefix(text, "/") && !strings.Contains(key, "/")
		if key == "path" || looksLikePath {
			misplacedPaths = append(misplacedPaths, networkingv1.HTTPIngressPath{Path: text})
		}
	})
	for i := range in.Spec.Rules {
		rule := &in.Spec.Rules[i]
		if rule.HTTP == nil {
			rule.HTTP = &networkingv1.HTTPIngressRuleValue{}
		}
		isEmpty := func(p networkingv1.HTTPIngressPath) bool { return p.Path == "" }
		lacksPath := len(rule.HTTP.Paths) == 0 || slices.ContainsFunc(rule.HTTP.Paths, isEmpty)
		isOnlyRule := len(in.Spec.Rules) == 1
		if len(misplacedPaths) > 0 && (lacksPath || isOnlyRule) {
			rule.HTTP.Paths = append(slices.DeleteFunc(rule.HTTP.Paths, isEmpty), misplacedPaths...)
		}
		for k := range rule.HTTP.Paths {
			makePathValid(&rule.HTTP.Paths[k])
		}
	}
}

func makePathValid(p *networkingv1.HTTPIngressPath) {
	pathType := networkingv1.PathTypePrefix
	if p.PathType != nil && strings.EqualFold(string(*p.PathType), string(networkingv1.PathTypeExact)) {
		pathType = networkingv1.PathTypeExact
	}
	p.Path = "/" + strings.TrimPrefix(strings.TrimPrefix(p.Path, "^"), "/")
	p.PathType = &pathType
}
