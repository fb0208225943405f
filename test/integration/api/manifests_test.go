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

// This test follows a named, versioned manifest through apply, restart, rollback and delete, with both the CLI and the REST API.
// In the helper calls, the number is the expected HTTP status or exit code.
func TestApplyWithoutACluster(t *testing.T) {
	t.Parallel()
	h := newHost(t, standalone).start(t)
	file := func(text string) string { return write(t, filepath.Join(h.Dir, "shop.yaml"), text) }
	h.call(t, 200, "PUT /manifests/web", backend(t, "web"))
	one, two := ingress("shop", "one.test", "web"), ingress("shop", "two.test", "web")

	has(t, h.run(t, 0, "apply", "-f", file(one), "--dry-run"), "+ host one.test", "shop: would be applied (version 1)")
	h.serves(t, "one.test", 404)
	has(t, h.run(t, 0, "apply", "-f", file(one), "--if-version", "0"), "shop: applied (version 1)")
	h.serves(t, "one.test", 200)
	has(t, h.run(t, 0, "apply", "-f", file(one)), "shop: unchanged (version 1)")
	// PowerShell writes files as UTF-16LE with a byte order mark and CRLF. That encoding does not make a new version.
	powerShell := "\xff\xfe" + strings.Join(strings.Split(strings.ReplaceAll(one, "\n", "\r\n"), ""), "\x00") + "\x00"
	has(t, h.run(t, 0, "apply", "-f", file(powerShell)), "shop: unchanged (version 1)")

	// Lua plugins can only be changed with the local CLI, not with an API token.
	t.Run("no token changes a plugin", func(t *testing.T) {
		const source = "return { log = function() end }"
		h.call(t, 403, "PUT /manifests/p.lua?plugin=true", source)
		has(t, h.run(t, 0, "apply", "-f", write(t, filepath.Join(h.Dir, "p.lua"), source)), "p.lua: applied (version 1)")
		h.call(t, 403, "PUT /manifests/p.lua", two)
		h.call(t, 403, "DELETE /manifests/p.lua", "")
		h.run(t, 0, "delete", "p.lua")
		h.call(t, 403, "POST /manifests/p.lua/rollback", "")
	})

	t.Run("one mistake refuses the whole", func(t *testing.T) {
		annotated := func(a string) string { return ingress("x, annotations: {"+a+"}", "x.test", "web") }
		for want, text := range map[string]string{
			// Each entry maps a part of the expected error to a manifest that causes it.
			"this is not YAML":        two + "---\na: [",
			"there is no such field":  two + ingress("x, title: z", "x.test", "web"),
			"defines it already":      two + two,
			"applied/web:2 defines":   two + backend(t, "web"),
			"BackendNotFound":         two + ingress("x", "x.test", "missing"),
			"PathConflict":            two + ingress("x", "two.test", "web"),
			"UnknownAnnotation":       two + annotated("nginx.ingress.kubernetes.io/proxy-bodysize: 1m"),
			"InvalidAnnotation":       two + annotated("nginx.ingress.kubernetes.io/proxy-body-size: 50MB"),
			"InvalidRegex":            two + strings.Replace(annotated(`nginx.ingress.kubernetes.io/use-regex: "true"`), "/, pathType: Prefix", `"/(", pathType: ImplementationSpecific`, 1),
			"not one of this gateway": two + annotated("kubernetes.io/ingress.class: other"),
			"holds no object":         "",
		} {
			has(t, h.run(t, 1, "apply", "-f", file(text)), "nothing is changed", want)
		}
		has(t, h.run(t, 1, "delete", "web"), "BackendNotFound")
		h.call(t, 400, "PUT /manifests/..%2Fx", two)
		h.call(t, 400, "PUT /manifests/shop?dryrun=true", two)
		h.serves(t, "one.test", 200)
		h.serves(t, "two.test", 404)
	})

	t.Run("one of several writers wins", func(t *testing.T) {
		var writers sync.WaitGroup
		var won atomic.Int32
		path := file(two)
		for range 4 {
			writers.Go(func() {
				if h.Command("apply", "-f", path, "--if-version", "1").Run() == nil {
					won.Add(1)
				}
			})
		}
		writers.Wait()
		if tag := h.call(t, 200, "GET /manifests/shop", "").Header.Get("Etag"); won.Load() != 1 || tag != `"2"` {
			t.Errorf("%d writers won, and the ETag is %s", won.Load(), tag)
		}
		h.call(t, 412, "DELETE /manifests/shop", "", `If-Match: "1"`)
		h.call(t, 412, "PUT /manifests/shop", one, "If-None-Match: *")
		h.serves(t, "one.test", 404)
	})

	t.Run("Secrets are never given back", func(t *testing.T) {
		const value = "bob:{PLAIN}open-sesame"
		encoded := base64.StdEncoding.EncodeToString([]byte(value))
		shown := h.call(t, 200, "PUT /manifests/users", fmt.Sprintf(`# %s
{apiVersion: v1, kind: SecretList, items: [{metadata: {name: users, annotations: {copy: %[1]q}},
    stringData: {auth: %[1]q}, data: {other: %q}}]}
`, value, encoded)+ingress("closed, annotations: {nginx.ingress.kubernetes.io/auth-type: basic, "+
			"nginx.ingress.kubernetes.io/auth-secret: users}", "closed.test", "web")).Body
		h.serves(t, "closed.test", 401)
		got := h.run(t, 0, "get", "users")
		has(t, got, "auth: '[redacted]'", "closed.test")
		has(t, h.call(t, 422, "PUT /manifests/users?force", got).Body, "write the real values")
		shown += got + h.call(t, 200, "DELETE /manifests/users?purge", "").Body
		lacks(t, shown+h.Log.String(), "sesame", encoded)
		h.call(t, 409, "POST /manifests/users/rollback", "")
	})

	// Manifests and their history survive a restart.
	h.Stop()
	h.start(t).serves(t, "two.test", 200)
	has(t, h.run(t, 0, "rollback", "shop"), "shop: rolled back to 1 (version 3)")
	h.serves(t, "one.test", 200)
	h.run(t, 0, "delete", "-f", "shop.yaml")
	h.serves(t, "one.test", 404)
	h.call(t, 404, "GET /manifests/shop", "")
	has(t, h.run(t, 1, "delete", "typo"), "no manifest")
	h.run(t, 0, "delete", "typo", "--ignore-not-found")
	h.call(t, 200, "POST /manifests/shop/rollback?to=2", "")
	h.serves(t, "two.test", 200)
	has(t, h.run(t, 0, "get", "shop", "--history"), "deleted", "for alice", "token ci")
	h.logs(t, `who="token ci" action=rollbackManifest detail="name=shop to=2 version=5 changed=true"`)

	h.configure(standalone + "allowApply: false")
	h.run(t, 0, "reload")
	has(t, h.run(t, 1, "delete", "shop"), "allowApply")
	h.serves(t, "two.test", 200)
}

func TestApplyBesideAFolder(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	write(t, filepath.Join(folder, "web.yaml"), backend(t, "web"))
	h := newHost(t, "manifests: ["+folder+"]").start(t)
	has(t, h.call(t, 409, "PUT /manifests/many", backend(t, "web")).Body, "web.yaml:2 defines it already")
	var many strings.Builder
	for i := range 30 {
		many.WriteString(ingress(fmt.Sprint("h", i), fmt.Sprintf("h%d.test", i), "web"))
	}
	h.call(t, 200, "PUT /manifests/many", many.String())
	h.serves(t, "h7.test", 200)
	has(t, h.run(t, 0, "diff", "--manifests", folder), "nothing would change")

	// While a source is unhealthy, the daemon normally delays the removal of this many objects (the loss guard). An explicit delete must
	// still take effect at once.
	product.Must(t, os.Rename(folder, folder+".away"))
	product.Until(t, "the daemon notices that the folder is gone", func() bool {
		return strings.Contains(h.call(t, 200, "GET /status", "").Body, `"healthy":false`)
	})
	h.run(t, 0, "delete", "many")
	h.serves(t, "h7.test", 404)
}
