package foreign

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// A migration converts the objects of an old gateway ("originals") into routes for headgate ("copies"). The tests check that a route fails
// closed (rejects all requests) when the old gateway later gets access rules that the route lacks. That works in three steps:
//  1. The migration gives a copy an annotation with fingerprints of its originals' access rules.
//  2. DetectEdits compares the fingerprints with the current objects. Its last argument is the list "policies" of headgate.yaml.
//  3. FailClosedRefs takes a parsed route (a claim.Claim), and returns a non-empty list if that route must fail closed.

// These manifests are originals.
const (
	originalRoute = `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {namespace: shop, name: web},
 spec: {parentRefs: [{name: lan}], hostnames: [web.test], rules: [{backendRefs: [{name: app}]}]}}`
	originalGateway = `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {namespace: shop, name: lan}, spec: {}}`
	allowAllPolicy  = `{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {namespace: shop, name: open},
 spec: {targetRefs: [{kind: HTTPRoute, name: web}], authorization: {defaultAction: Allow}}}`
	ingressRouteWithLogin = `{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {namespace: shop, name: admin},
 spec: {routes: [{match: 'Host("web.test")', middlewares: [{name: login@file}]}]}}`
	clientAuthTLSOption = `{apiVersion: traefik.io/v1alpha1, kind: TLSOption, metadata: {namespace: shop, name: ` +
		`default}, spec: {clientAuth: {}}}`
)

// snapshotFromYAML reads manifests in YAML's flow style. One argument may hold several manifests, separated by commas.
func snapshotFromYAML(t *testing.T, documents ...string) *snapshot.Snapshot {
	t.Helper()
	var manifests []map[string]any
	if err := yaml.Unmarshal([]byte("["+strings.Join(documents, ",")+"]"), &manifests); err != nil {
		t.Fatal(err)
	}
	return ReadSnapshot(manifests)
}

// copyManifest returns an HTTPRoute named "copy" with one annotation that links it to its originals.
func copyManifest(namespace, annotation, value string) string {
	return fmt.Sprintf("{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, "+
		"metadata: {namespace: %s, name: copy, annotations: {%s: %q}}}",
		namespace, annotation, value)
}

// keyOf parses "Kind/namespace/name".
func keyOf(text string) claim.Key { return claim.ParseTarget(text).Object }

func TestCopyFailsClosedOnlyIfAccessRulesOfItsOriginalsChange(t *testing.T) {
	objects := originalRoute + "," + originalGateway + "," + allowAllPolicy
	before := snapshotFromYAML(t, objects)
	fingerprints := NewOriginals(before, NewObjects(before)).Fingerprints([]claim.Key{keyOf("HTTPRoute/shop/web"), keyOf("Gateway/shop/lan")})
	theCopy := &claim.Claim{Kind: "HTTPRoute", Meta: &snapshot.Meta{Key: keyOf("HTTPRoute/shop/copy").Key}}
	for _, edit := range []struct {
		from, to       string // a text replacement in the originals; replacing a manifest with "{}" deletes it
		wantFailClosed bool
	}{
		// These edits delete an original, or affect who may access what.
		{allowAllPolicy, "{}", true},
		{originalRoute, "{}", true},
		{originalGateway, "{}", true},
		{"Allow", "Deny", true},
		{"[web.test]", "[other.test]", true},
		{"[{name: lan}]", "[{name: inside}]", true},
		{"backendRefs", "matches: [{method: GET}], backendRefs", true},
		{"backendRefs", "filters: [{extensionRef: {kind: Middleware, name: login}}], backendRefs", true},
		{"spec: {}", "spec: {tls: {frontend: {default: {validation: {caCertificateRefs: [{name: ca}]}}}}}", true},
		// These edits do not affect access to what the copy serves.
		{"backendRefs", "matches: [{path: {type: PathPrefix, value: /}}], backendRefs", false}, // the API server's default
		{"backendRefs", "timeouts: {request: 5s}, backendRefs", false},
		{"name: app", "name: newer", false},
		{"[web.test]", "[web.test, other.test]", false},
		{"authorization", "cors: {}, authorization", false},
	} {
		edited := strings.Replace(objects, edit.from, edit.to, 1)
		s := snapshotFromYAML(t, edited, copyManifest("shop", OriginalsAnnotation, string(fingerprints)))
		refs := DetectEdits(s, NewObjects(s), nil).FailClosedRefs(theCopy)
		if failsClosed := len(refs) > 0; failsClosed != edit.wantFailClosed {
			t.Errorf("%s instead of %s: closed by %v, want closed: %t", edit.to, edit.from, refs, edit.wantFailClosed)
		}
	}
}

// The original Ingress gets a new path behind the same login. Its copy already enforces that login, and keeps working.
// Another Ingress for the same host could serve the path without the login, so it must fail closed.
func TestANewPathOfAProtectedIngressLeavesItsOwnCopyOpen(t *testing.T) {
	const original = `{apiVersion: networking.k8s.io/v1, kind: Ingress,
 metadata: {namespace: shop, name: web, annotations: {traefik.ingress.kubernetes.io/router.middlewares: login@file}},
 spec: {rules: [{host: web.test, http: {paths: [{path: /admin}]}}]}}`
	before := snapshotFromYAML(t, original)
	fingerprints := NewOriginals(before, NewObjects(before)).Fingerprints([]claim.Key{keyOf("Ingress/shop/web")})
	failsClosed := func(ingress string, c *claim.Claim) bool {
		s := snapshotFromYAML(t, ingress, copyManifest("shop", OriginalsAnnotation, string(fingerprints)))
		return len(DetectEdits(s, NewObjects(s), nil).FailClosedRefs(c)) > 0
	}
	hosts := []claim.Host{{HostKey: model.HostKey{Name: "web.test"}}}
	theCopy := &claim.Claim{Kind: "HTTPRoute", Meta: &snapshot.Meta{Key: keyOf("HTTPRoute/shop/copy").Key}, Hosts: hosts}
	// ListedClass says that headgate serves this Ingress of Traefik's class directly, without a copy.
	neighbor := &claim.Claim{Kind: "Ingress", Meta: &snapshot.Meta{Key: keyOf("Ingress/shop/open").Key}, ListedClass: "traefik", Hosts: hosts}

	withNewPath := strings.Replace(original, "{path: /admin}", "{path: /admin}, {path: /api}", 1)
	if failsClosed(withNewPath, theCopy) {
		t.Error("the copy is closed, although it has the checks of the new path")
	}
	if !failsClosed(withNewPath, neighbor) {
		t.Error("another Ingress of the host stays open, although it could serve the new path without the checks")
	}
	if !failsClosed(strings.Replace(withNewPath, "login@file", "stricter@file", 1), theCopy) {
		t.Error("the copy stays open, although the checks have changed, too")
	}
}

// A Traefik object with access rules appears after the migration. headgate serves an Ingress of Traefik's class directly, so it has
// "adopted" that Ingress. The Ingress must fail closed only if the object is in the same namespace, applies to the same host, and has not
// been converted or accepted. An object that is neither converted nor accepted is always reported as a problem.
func TestUnconvertedObjectAffectsOnlyItsOwnNamespace(t *testing.T) {
	adopted := &claim.Claim{
		Kind: "Ingress", Meta: &snapshot.Meta{Key: keyOf("Ingress/shop/web").Key}, ListedClass: "traefik",
		Hosts: []claim.Host{{HostKey: model.HostKey{Name: "web.test"}}},
	}
	// Replacing the first "name" of a manifest with this text inserts the annotation by which a user accepts the unenforced rules.
	const accepted = "annotations: {" + snapshot.IgnoreForeignAnnotation + ": 'true'}, name"
	for name, c := range map[string]struct {
		objects                     string
		wantFailClosed, wantProblem bool
	}{
		"same namespace":  {ingressRouteWithLogin, true, true},
		"other namespace": {strings.Replace(ingressRouteWithLogin, "shop", "bank", 1), false, true},
		"other host":      {strings.Replace(ingressRouteWithLogin, "web.test", "other.test", 1), false, true},
		"accepted":        {strings.Replace(ingressRouteWithLogin, "name", accepted, 1), false, false},
		// Release 0.4 marked a copy with FromAnnotation, which names the original without a fingerprint. Such a copy counts only if it is in the
		// original's namespace.
		"copy from release 0.4":   {ingressRouteWithLogin + "," + copyManifest("shop", FromAnnotation, "IngressRoute shop/admin"), false, false},
		"copy in other namespace": {ingressRouteWithLogin + "," + copyManifest("bank", FromAnnotation, "IngressRoute shop/admin"), true, true},
		// The TLSOption named "default" applies to every host.
		"default TLSOption": {clientAuthTLSOption, true, true},
	} {
		s := snapshotFromYAML(t, c.objects)
		edits := DetectEdits(s, NewObjects(s), nil)
		refs := edits.FailClosedRefs(adopted)
		if failsClosed := len(refs) > 0; failsClosed != c.wantFailClosed {
			t.Errorf("%s: closed by %v, want closed: %t", name, refs, c.wantFailClosed)
		}
		if hasProblem := len(edits.Problems) > 0; hasProblem != c.wantProblem {
			t.Errorf("%s: the problems are %v, want a problem: %t", name, edits.Problems, c.wantProblem)
		}
	}

	// The administrator can also declare in headgate.yaml that the object has been replaced.
	s := snapshotFromYAML(t, ingressRouteWithLogin)
	confirmed := claim.Replaced{Object: keyOf("IngressRoute/shop/admin"), Fingerprint: NewObjects(s).Fingerprint("IngressRoute/shop/admin")}
	configured := []edgepolicy.Default{{Replaces: []claim.Replaced{confirmed}}}
	edits := DetectEdits(s, NewObjects(s), configured)
	if refs := edits.FailClosedRefs(adopted); refs != nil {
		t.Errorf("an IngressRoute that the configuration confirms closes its host: %v", refs)
	}
}

// The table maps a Traefik rule to its hostnames. "" means that the rule might match any host.
func TestHostsInMatch(t *testing.T) {
	for match, want := range map[string]string{
		"Host(`A.test`) && PathPrefix(`/x`)":            "a.test",
		"Host(`a`, `b`) || Host(`c`)":                   "a b c",
		"(Host(`a`) || Host(`b`)) && Path(`/x`)":        "a b",
		"Host(`a`) && (Path(`/x`) || PathPrefix(`/y`))": "a",
		"Host(`a`) || Path(`/x`)":                       "",
		"!Host(`a`)":                                    "",
		"HostRegexp(`.+`)":                              "",
	} {
		if got := strings.Join(hostsInMatch(match), " "); got != want {
			t.Errorf("%s has the hosts %q, want %q", match, got, want)
		}
	}
}
