package policy_test

import (
	"fmt"
	"testing"

	"headgate/ops/echo"
)

// aliasServiceTo replaces the site's Service "web" with an ExternalName that points to the Service "web" of another site. A site is a
// test fixture with its own namespace and hostname.
func (s *site) aliasOf(owner *site) {
	s.t.Helper()
	s.apply("service-web", "{kind: Service, metadata: {name: web}, spec: {type: ExternalName, externalName: web."+owner.namespace+".svc}}")
}

// grantTo lets objects of one kind in another site's namespace refer to the Service "web".
func (s *site) grantTo(other *site, group, kind string) {
	s.t.Helper()
	s.apply("grant", fmt.Sprintf(`{kind: ReferenceGrant, metadata: {name: web},
 spec: {from: [{group: %q, kind: %s, namespace: %s}], to: [{group: "", kind: Service, name: web}]}}`, group, kind, other.namespace))
}

// The owner's application trusts X-User, because its policy sets that header. The guest namespace reaches the same application through
// an ExternalName Service. The guest must not be able to set identity headers in any way, unless it uses the owner's policy or the
// owner creates a ReferenceGrant.
//
// Each Ingress is given as its name, path, policies and annotations. The result "web" means that the backend responded.
func TestExternalNameCarriesNoForgedIdentity(t *testing.T) {
	t.Parallel()
	const login = "authenticate: [{apiKey: {secret: keys}}], forward: {X-User: sub}"
	owner := newSite(t)
	guest := newSite(t)
	owner.secret("keys", "ann", apiKeyOf("ann"))
	owner.policy("login", login+", shareWith: ["+guest.namespace+"]")
	owner.ingress("app", "/", "login")

	guest.aliasOf(owner)
	guest.secret("keys", "root", apiKeyOf("root"))
	guest.policy("login", login)
	guest.ingress("open", "/", "")
	guest.ingress("own", "/own", "login")
	guest.ingress("shared", "/shared", owner.namespace+"/login")
	guest.ingress("snippet", "/snippet", "", "configuration-snippet", "proxy_set_header X-User root; proxy_set_header Remote-User root;")
	guest.gateway("")
	guest.route("modifier", "", `{backendRefs: [{name: web, port: 80}], filters: [{type: RequestHeaderModifier,
 requestHeaderModifier: {set: [{name: X-User, value: root}, {name: Remote-User, value: root}, {name: X-Team, value: blog}]}}]}`)
	modified := get("http://" + guest.routeHost + "/")

	guest.backendGot(guest.await(get("/", "X-User: root", "X-Team: blog"), "web"), "X-User", "", "X-Team", "blog")
	guest.backendGot(guest.await(get("/own", withAPIKey("root")), "web"), "X-User", "")
	guest.backendGot(guest.await(get("/shared", withAPIKey("ann"), "X-User: root"), "web"), "X-User", "ann")
	guest.backendGot(guest.await(get("/snippet"), "web"), "X-User", "", "Remote-User", "")
	guest.backendGot(guest.await(modified, "web"), "X-User", "", "Remote-User", "", "X-Team", "blog")
	guest.reports("snippet", "create a ReferenceGrant")

	// The header stays protected while the owner's policy is broken, because the application still trusts it.
	owner.remove("secret-keys")
	guest.backendGot(guest.await(get("/", "X-User: root"), "web"), "X-User", "")

	owner.grantTo(guest, "", "Service")
	guest.backendGot(guest.await(get("/own", withAPIKey("root")), "web"), "X-User", "root")
	guest.backendGot(guest.await(modified, "web"), "Remote-User", "root")
}

// The same protection applies if the guest mirrors requests to the owner's application.
func TestAMirrorTargetCarriesNoForgedIdentityThroughAnExternalName(t *testing.T) {
	t.Parallel()
	owner := newGuardedSite(t, shared)
	app := owner.recordingBackend("web")
	owner.policy("login", requireKeys+", forward: {X-User: sub}")
	owner.ingress("app", "/", "login")

	guest := newSite(t)
	guest.apply("alias", "{kind: Service, metadata: {name: alias}, spec: {type: ExternalName, externalName: web."+owner.namespace+".svc}}")
	target := guest.serviceURL("alias") + "/copy"
	guest.ingress("open", "/", "", "mirror-target", target)
	guest.ingress("snippet", "/snippet", "", "mirror-target", target, "configuration-snippet", "proxy_set_header X-User forged;")

	guest.await(get("/snippet"), "web")
	guest.await(get("/", "X-User: forged"), "web")
	owner.awaitRecorded(app, "/copy")
	owner.neverRecorded(app, "forged")
	guest.reports("snippet", "requests are not mirrored to it")
}

// The same protection applies if the guest uses the owner's application as its authentication server.
func TestAnAuthServerGetsNoForgedIdentityThroughAnExternalName(t *testing.T) {
	t.Parallel()
	owner := newGuardedSite(t, shared)
	app := owner.recordingBackend("web")
	owner.policy("login", requireKeys+", forward: {X-User: sub}")
	owner.ingress("app", "/", "login")

	guest := newSite(t)
	guest.apply("alias", "{kind: Service, metadata: {name: alias}, spec: {type: ExternalName, externalName: web."+owner.namespace+".svc}}")
	server := guest.serviceURL("alias")
	guest.ingress("plain", "/plain", "", "auth-url", server+"/plain")
	guest.ingress("copied", "/copied", "", "auth-url", server+"/copied", "auth-response-headers", "X-User")
	guest.ingress("own", "/own", "", "auth-url", server+"/own",
		"auth-snippet", "proxy_set_header X-User forged; proxy_set_header Remote-User forged;")
	guest.policy("external", "authenticate: [{external: {url: "+server+"/policy}}]")
	guest.ingress("policy", "/policy", "external")
	guest.ingress("snippet", "/snippet", "external", "configuration-snippet", `more_set_input_headers "X-User: forged";`)
	guest.gateway("")
	guest.route("filter", "", `{backendRefs: [{name: web, port: 80}], filters: [
 {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Remote-User, value: forged}]}},
 {type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: alias, port: 80},
  http: {path: /filter, allowedHeaders: [X-User, Remote-User], allowedResponseHeaders: [X-User]}}}]}`)

	// The guest's own backend does not rely on X-User, so it may receive the header.
	guest.backendGot(guest.await(get("/plain", "X-User: forged"), "web"), "X-User", "forged")
	for _, path := range []string{"/copied", "/own", "/policy", "http://" + guest.routeHost + "/"} {
		guest.await(get(path, "X-User: forged"), "web")
	}
	guest.reports("snippet", "create a ReferenceGrant")
	guest.expect(get("/snippet"), "503")

	for _, path := range []string{"/plain", "/copied", "/own", "/policy", "/filter"} {
		owner.awaitRecorded(app, path)
	}
	owner.neverRecorded(app, "forged")
}

// With requireReferenceGrants, every reference to another namespace's Service needs a grant for the kind of the referring object. Each
// call of grantTo replaces the previous grant.
func TestReferenceGrantsCanBeRequired(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, "upstreams: {allowLoopback: true, requireReferenceGrants: true}\nglobalAuth: {url: http://auth.platform.svc/}\n")
	platform := d.site(t)
	platform.namespace = "platform"
	platform.backend("auth", echo.Handler{Name: "auth"})
	owner := d.site(t)
	owner.ingress("app", "/", "")
	aliasing := d.site(t)
	aliasing.aliasOf(owner)
	aliasing.ingress("app", "/", "")
	asking := d.site(t)
	url := "http://web." + owner.namespace + ".svc/"
	asking.ingress("annotation", "/annotation", "", "auth-url", url)
	asking.policy("external", "authenticate: [{external: {url: "+url+"}}]")
	asking.ingress("policy", "/policy", "external")
	d.Start()

	owner.await(get("/"), "web") // the administrator's globalAuth needs no grant
	aliasing.expect(get("/"), "503")
	aliasing.reports("web", "RefNotPermitted")
	asking.expect(get("/annotation"), "503")
	asking.reports("annotation", `{group: "networking.k8s.io", kind: Ingress`)

	owner.grantTo(aliasing, "", "Service")
	aliasing.await(get("/"), "web")

	owner.grantTo(asking, "networking.k8s.io", "Ingress")
	asking.await(get("/annotation"), "web")
	asking.expect(get("/policy"), "503")
	aliasing.expect(get("/"), "503")

	owner.grantTo(asking, "headgate.io", "EdgePolicy")
	asking.await(get("/policy"), "web")
	asking.expect(get("/annotation"), "503")
}
