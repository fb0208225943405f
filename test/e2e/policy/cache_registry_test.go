package policy_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

const registryConfig = `version: 0.1
log: {level: error, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: %q}}
http: {addr: %q}`

// writeImage writes an image with one layer as a folder that skopeo can read, and returns the folder and the layer's file name.
func writeImage(t *testing.T, content string) (dir, layerFile string) {
	dir = t.TempDir()
	// writeBlob stores text in a file that is named after its digest, and returns the OCI descriptor that refers to the file.
	writeBlob := func(mediaType, text string) map[string]any {
		digest := fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
		product.Replace(t, filepath.Join(dir, digest), text)
		return map[string]any{"mediaType": mediaType, "size": len(text), "digest": "sha256:" + digest}
	}
	layer := writeBlob("application/vnd.oci.image.layer.v1.tar", content)
	config := writeBlob("application/vnd.oci.image.config.v1+json",
		fmt.Sprintf(`{"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [%q]}}`, layer["digest"]))
	manifest, err := json.Marshal(map[string]any{
		"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": config, "layers": []any{layer},
	})
	product.Must(t, err)
	product.Replace(t, filepath.Join(dir, "manifest.json"), string(manifest))
	product.Replace(t, filepath.Join(dir, "version"), "Directory Transport Version: 1.1\n")
	return dir, strings.TrimPrefix(fmt.Sprint(layer["digest"]), "sha256:")
}

// This test puts the response cache in front of a real container registry. To push an image, a client checks each blob, gets 404, and
// then uploads the blob to a different URL. A later pull must get neither that cached 404 nor the tag's previous image.
func TestCacheInFrontOfARegistry_Integration(t *testing.T) {
	needs.OrSkip(t, needs.Programs("docker-registry", "skopeo"))
	t.Parallel()
	dir, address := t.TempDir(), product.FreeAddress(t)
	config := filepath.Join(dir, "registry.yaml")
	product.Replace(t, config, fmt.Sprintf(registryConfig, filepath.Join(dir, "storage"), address))
	startServerProcess(t, exec.Command("docker-registry", "serve", config), address)

	// Start headgate with a cache. anyHostIngress routes every hostname to a Service named "suite", under a policy of the same name, so
	// the registry's Service and the cache policy must have that name.
	d := newDaemon(t, cacheSettings)
	d.Write("registry.yaml", product.Class("edge"), product.Service{Name: "suite"}.At(address),
		cachePolicy("suite", "cache: {ttl: 1h, keyHeaders: [Accept]}"), anyHostIngress)
	d.Start()
	d.Settle(t)

	image := "docker://" + d.HTTP + "/shop/web:latest"
	copyImage := func(from, to string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "skopeo", "--insecure-policy", "copy", "--preserve-digests",
			"--src-tls-verify=false", "--dest-tls-verify=false", from, to)
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "XDG_RUNTIME_DIR=" + dir} // no proxy, and no stored login
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("skopeo copy %s %s: %v\n%s", from, to, err, out)
		}
	}
	for _, content := range []string{"the first version", "the second version"} {
		pushed, layer := writeImage(t, content)
		pulled := t.TempDir()
		copyImage("dir:"+pushed, image)
		copyImage(image, "dir:"+pulled)
		if got := product.Read(t, filepath.Join(pulled, layer)); got != content {
			t.Errorf("pushed %q, and pulled %q", content, got)
		}
		// The cache must not simply be bypassed: the second of two requests for a blob has to be a cache hit.
		client := cacheClient{site: &site{daemon: d, t: t}, base: "http://" + d.HTTP}
		client.fetch("/v2/shop/web/blobs/sha256:" + layer)
		client.expectCacheStatus("HIT", "/v2/shop/web/blobs/sha256:"+layer)
	}
}
