package api

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"headgate/test/kit/product"
)

func TestApplyWithoutACluster(t *testing.T) {
	t.Parallel()
	h := newHost(t, standalone).start(t)
	writeShopFile := func(text string) string { return writeFile(t, filepath.Join(h.Dir, "shop.yaml"), text) }
	h.callAPI(t, 200, "PUT /manifests/web", startBackend(t, "web"))
	ingressOne, ingressTwo := ingress("shop", "one.test", "web"), ingress("shop", "two.test", "web")

	assertContains(t, h.runCLI(t, 0, "apply", "-f", writeShopFile(ingressOne), "--dry-run"), "+ hostname one.test",
		"shop: would be applied (version 1)")
	h.expectProxyStatus(t, "one.test", 404)
	// With --if-version 0, the manifest must not exist yet.
	assertContains(t, h.runCLI(t, 0, "apply", "-f", writeShopFile(ingressOne), "--if-version", "0"), "shop: applied (version 1)")
	h.expectProxyStatus(t, "one.test", 200)
	assertContains(t, h.runCLI(t, 0, "apply", "-f", writeShopFile(ingressOne)), "shop: unchanged (version 1)")
	// PowerShell writes files as UTF-16LE with a byte order mark and CRLF. That encoding does not make a new version.
	powerShell := []byte{0xff, 0xfe}
	for _, asciiCharacter := range []byte(strings.ReplaceAll(ingressOne, "\n", "\r\n")) {
		powerShell = append(powerShell, asciiCharacter, 0)
	}
	assertContains(t, h.runCLI(t, 0, "apply", "-f", writeShopFile(string(powerShell))), "shop: unchanged (version 1)")

	// Lua plugins can only be changed with the local CLI, not with an API token.
	t.Run("no token changes a plugin", func(t *testing.T) {
		const source = "return { log = function() end }"
		h.callAPI(t, 403, "PUT /manifests/p.lua?plugin=true", source)
		assertContains(t, h.runCLI(t, 0, "apply", "-f", writeFile(t, filepath.Join(h.Dir, "p.lua"), source)), "p.lua: applied (version 1)")
		h.callAPI(t, 403, "PUT /manifests/p.lua", ingressTwo)
		h.callAPI(t, 403, "DELETE /manifests/p.lua", "")
		h.runCLI(t, 0, "delete", "p.lua")
		h.callAPI(t, 403, "POST /manifests/p.lua/rollback", "")
	})

	t.Run("one mistake refuses the whole", func(t *testing.T) {
		annotated := func(annotation string) string { return ingress("x, annotations: {"+annotation+"}", "x.test", "web") }
		const ingressWithInvalidRegex = `---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: x, annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}},
 spec: {rules: [{host: x.test, http: {paths: [
  {path: "/(", pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`
		// The valid ingressTwo must not be applied either. The error "applied/web:2 defines" means that line 2 of the applied manifest
		// "web" already has that Service.
		for want, text := range map[string]string{
			"this is not YAML":                 ingressTwo + "---\na: [",
			"there is no such field":           ingressTwo + ingress("x, title: z", "x.test", "web"),
			"defines it already":               ingressTwo + ingressTwo,
			"applied/web:2 defines":            ingressTwo + startBackend(t, "web"),
			"BackendNotFound":                  ingressTwo + ingress("x", "x.test", "missing"),
			"PathConflict":                     ingressTwo + ingress("x", "two.test", "web"),
			"UnknownAnnotation":                ingressTwo + annotated("nginx.ingress.kubernetes.io/proxy-bodysize: 1m"),
			"InvalidAnnotation":                ingressTwo + annotated("nginx.ingress.kubernetes.io/proxy-body-size: 50MB"),
			"InvalidRegex":                     ingressTwo + ingressWithInvalidRegex,
			"does not serve its Ingress class": ingressTwo + annotated("kubernetes.io/ingress.class: other"),
			"holds no object":                  "",
		} {
			assertContains(t, h.runCLI(t, 1, "apply", "-f", writeShopFile(text)), "nothing is changed", want)
		}
		// The manifest "web" cannot be deleted, because the Ingress of "shop" needs its Service.
		assertContains(t, h.runCLI(t, 1, "delete", "web"), "BackendNotFound")
		h.callAPI(t, 400, "PUT /manifests/..%2Fx", ingressTwo)
		h.callAPI(t, 400, "PUT /manifests/shop?dryrun=true", ingressTwo) // a misspelled parameter must not turn into a real change
		h.expectProxyStatus(t, "one.test", 200)
		h.expectProxyStatus(t, "two.test", 404)
	})

	t.Run("one of several writers wins", func(t *testing.T) {
		// Four commands try to replace version 1 at once. Exactly one may create version 2.
		var writers sync.WaitGroup
		var won atomic.Int32
		path := writeShopFile(ingressTwo)
		for range 4 {
			writers.Go(func() {
				if h.Command("apply", "-f", path, "--if-version", "1").Run() == nil {
					won.Add(1)
				}
			})
		}
		writers.Wait()
		if tag := h.callAPI(t, 200, "GET /manifests/shop", "").Header.Get("Etag"); won.Load() != 1 || tag != `"2"` {
			t.Errorf("%d writers won, and the ETag is %s", won.Load(), tag)
		}
		h.callAPI(t, 412, "DELETE /manifests/shop", "", `If-Match: "1"`)
		h.callAPI(t, 412, "PUT /manifests/shop", ingressOne, "If-None-Match: *")
		h.expectProxyStatus(t, "one.test", 404)
	})

	t.Run("Secrets are never given back", func(t *testing.T) {
		const value = "bob:{PLAIN}open-sesame"
		encoded := base64.StdEncoding.EncodeToString([]byte(value))
		// The secret value appears in a comment, an annotation, stringData and data.
		secrets := fmt.Sprintf(`# %s
{apiVersion: v1, kind: SecretList, items: [{metadata: {name: users, annotations: {copy: %q}},
    stringData: {auth: %q}, data: {other: %q}}]}
`, value, value, value, encoded)
		protectedIngress := ingress("closed, annotations: {nginx.ingress.kubernetes.io/auth-type: basic, "+
			"nginx.ingress.kubernetes.io/auth-secret: users}", "closed.test", "web")
		allOutput := h.callAPI(t, 200, "PUT /manifests/users", secrets+protectedIngress).Body
		h.expectProxyStatus(t, "closed.test", 401)
		got := h.runCLI(t, 0, "get", "users")
		assertContains(t, got, "auth: '[redacted]'", "closed.test")
		// Applying the redacted output again would destroy the Secret, so even "?force" must not allow it.
		assertContains(t, h.callAPI(t, 422, "PUT /manifests/users?force", got).Body, "write the real values")
		allOutput += got + h.callAPI(t, 200, "DELETE /manifests/users?purge", "").Body
		assertNotContains(t, allOutput+h.Log.String(), "sesame", encoded)
		h.callAPI(t, 409, "POST /manifests/users/rollback", "") // purge has removed the earlier versions
	})

	// Manifests and their history survive a restart. "shop" is at version 2, which serves two.test. The following steps create version 3 (a
	// rollback to 1), version 4 (the deletion), and version 5 (a rollback to 2).
	h.Stop()
	h.start(t).expectProxyStatus(t, "two.test", 200)
	assertContains(t, h.runCLI(t, 0, "rollback", "shop"), "shop: rolled back to 1 (version 3)")
	h.expectProxyStatus(t, "one.test", 200)
	h.runCLI(t, 0, "delete", "-f", "shop.yaml")
	h.expectProxyStatus(t, "one.test", 404)
	h.callAPI(t, 404, "GET /manifests/shop", "")
	assertContains(t, h.runCLI(t, 1, "delete", "typo"), "no manifest")
	h.runCLI(t, 0, "delete", "typo", "--ignore-not-found")
	h.callAPI(t, 200, "POST /manifests/shop/rollback?to=2", "")
	h.expectProxyStatus(t, "two.test", 200)
	assertContains(t, h.runCLI(t, 0, "get", "shop", "--history"), "deleted", "for alice", "token ci")
	h.awaitLog(t, `who="token ci" action=rollbackManifest detail="name=shop to=2 version=5 changed=true"`)

	h.configure(standalone + "allowApply: false")
	h.runCLI(t, 0, "reload")
	assertContains(t, h.runCLI(t, 1, "delete", "shop"), "allowApply")
	h.expectProxyStatus(t, "two.test", 200)
}

func TestApplyBesideAFolder(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	writeFile(t, filepath.Join(folder, "web.yaml"), startBackend(t, "web"))
	h := newHost(t, "manifests: ["+folder+"]").start(t)
	assertContains(t, h.callAPI(t, 409, "PUT /manifests/many", startBackend(t, "web")).Body, "web.yaml:2 defines it already")
	var many strings.Builder
	for i := range 30 {
		many.WriteString(ingress(fmt.Sprint("h", i), fmt.Sprintf("h%d.test", i), "web"))
	}
	h.callAPI(t, 200, "PUT /manifests/many", many.String())
	h.expectProxyStatus(t, "h7.test", 200)
	assertContains(t, h.runCLI(t, 0, "diff", "--manifests", folder), "nothing would change")

	// Move the folder away, which makes it an unhealthy source. The daemon then normally distrusts the disappearance of 30 Ingresses, and
	// keeps serving them for a while (the loss guard). An explicit delete must still take effect at once.
	product.Must(t, os.Rename(folder, folder+".away"))
	product.Until(t, "the daemon notices that the folder is gone", func() bool {
		return strings.Contains(h.callAPI(t, 200, "GET /status", "").Body, `"healthy":false`)
	})
	h.runCLI(t, 0, "delete", "many")
	h.expectProxyStatus(t, "h7.test", 404)
}
