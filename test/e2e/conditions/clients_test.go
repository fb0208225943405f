package conditions

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"headgate/sync/telemetry/clients"
	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func TestTopNamesTheBusiestClients(t *testing.T) {
	t.Parallel()
	dashboard := product.FreeAddress(t)
	g := startGateway(t, fmt.Sprintf("useForwardedHeaders: true\ntrustedProxies: [127.0.0.0/8]\ndashboard: {listen: %q}", dashboard))
	g.Write("service.yaml", product.Service{Name: "web"}.At(backend.Start(t, "web").Address))
	g.Settle(t)
	// Only the last address was added by a trusted proxy.
	crawler := []string{"X-Forwarded-For: 198.51.100.1, 203.0.113.7", "User-Agent: EagerBot\u009b2J"}
	// The first five requests of a route in each second are always sampled.
	for range 3 {
		g.HTTPClient().Get(t.Context(), "http://shop.test/hooks/s3cret;id=t0ken?key=t0ken", crawler...).Must(t)
	}
	g.HTTPClient().Get(t.Context(), "http://blog.test/", "X-Forwarded-For: 2001:db8::1").Must(t)
	product.AwaitText(t, "about 4 finished requests", func() string { return g.Output("top", "--clients", "--minutes", "10") })

	page := g.Output("top", "--route", "shop.test", "--minutes", "10")
	for _, want := range []string{
		"about 3 finished requests", " 203.0.113.7\n", " 203.0.113.0/24\n", `EagerBot\xC2\x9B2J`, " shop.test/hooks/s3cret\n",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
	if out := g.Output("top", "--minutes", "5"); !strings.Contains(out, "--minutes: 5 is not available: write 1 or 10") {
		t.Errorf("a wrong period gives: %s", out)
	}

	for role, want := range map[string]string{"viewer": "shop.test/hooks/…", "admin": "shop.test/hooks/s3cret"} {
		token, err := g.Command("token", "create", role, "--role", role).Output()
		product.Must(t, err)
		response := httpclient.Client{}.Get(t.Context(), "http://"+dashboard+"/api/v1/clients?minutes=10",
			"Authorization: Bearer "+strings.TrimSpace(string(token))).Must(t)
		var report clients.Report
		if json.Unmarshal([]byte(response.Body), &report) != nil || len(report.Paths) != 2 || report.Paths[0].Name != want {
			t.Errorf("the role %s must get the path %s: %s", role, want, response.Body)
		}
	}

	kept := map[string]string{"the metrics": g.Scrape(t.Context()).Body, "the support bundle": supportBundle(t, g)}
	g.Stop()
	kept["the log"] = g.Log.String()
	product.Must(t, filepath.WalkDir(g.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			kept[path] = product.Read(t, path)
		}
		return err
	}))
	for place, text := range kept {
		for _, private := range []string{"203.0.113.7", "EagerBot", "s3cret", "t0ken"} {
			if strings.Contains(text, private) {
				t.Errorf("%s has %q", place, private)
			}
		}
	}
}

// supportBundle returns the contents of all its files.
func supportBundle(t *testing.T, g *product.Gateway) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "bundle.tar.gz")
	output := g.Output("support-bundle", "--out", path)
	file, err := os.Open(path)
	if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	defer func() { _ = file.Close() }()
	archive, err := gzip.NewReader(file)
	product.Must(t, err)
	text, err := io.ReadAll(archive)
	product.Must(t, err)
	return string(text)
}

func TestAQueueShowsBeforeAnyRequestHasEnded(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	finish := make(chan struct{})
	pod := (&backend.Backend{Handler: func(http.ResponseWriter, *http.Request) { <-finish }}).Start(t)
	limits := `headgate.io/max-requests-per-peer: "1", headgate.io/queue: "9", headgate.io/queue-timeout: 5m`
	g.Write("service.yaml", product.Service{Name: "web", Annotations: limits}.At(pod.Address))
	g.Settle(t)
	var requests sync.WaitGroup
	defer requests.Wait()
	defer close(finish)
	for range 4 {
		requests.Go(func() { g.HTTPClient().Get(t.Context(), "http://shop.test/") })
	}
	product.AwaitText(t, "3 requests waiting for default/web/80 → headgate top --clients --route default/web",
		func() string { return g.Output("top") })
	product.AwaitText(t, "waiting for an endpoint: 3 requests", func() string { return g.Output("backends") })
}
