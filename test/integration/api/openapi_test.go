package api

import (
	"bufio"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/google/go-cmp/cmp"

	"headgate/api"
	"headgate/api/spec"
	"headgate/daemon"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// openAPIDocument is the REST API's OpenAPI document, parsed by an independent library. Tests validate responses against it.
type openAPIDocument struct {
	*openapi3.T
	routes *http.ServeMux // only used to find the documented path pattern of a request
}

func loadOpenAPIDocument(t *testing.T) *openAPIDocument {
	t.Helper()
	text, err := spec.OpenAPI(daemon.Operations())
	product.Must(t, err)
	loaded, err := openapi3.NewLoader().LoadFromData(text)
	product.Must(t, err)
	product.Must(t, loaded.Validate(t.Context()))
	// The document allows unknown fields, so that clients accept newer servers. Forbid them here to catch undocumented fields.
	for _, schema := range loaded.Components.Schemas {
		schema.Value.AdditionalProperties.Has = new(false)
	}
	d := &openAPIDocument{loaded, http.NewServeMux()}
	for path, item := range loaded.Paths.Map() {
		for method := range item.Operations() {
			d.routes.Handle(method+" "+api.Prefix+path, http.NotFoundHandler())
		}
	}
	return d
}

func (d *openAPIDocument) validateResponse(t *testing.T, got httpclient.Response) {
	t.Helper()
	documented := d.Components.Responses["Error"]
	if got.Status == http.StatusOK {
		_, pattern := d.routes.Handler(got.Request)
		method, path, found := strings.Cut(pattern, " "+api.Prefix)
		if !found {
			t.Fatalf("%s is not in the document", got.Request.URL)
		}
		documented = d.Paths.Value(path).GetOperation(method).Responses.Status(http.StatusOK)
	}
	if err := documented.Value.Content["application/json"].Schema.Value.VisitJSON(decode[any](t, got.Body)); err != nil {
		t.Errorf("%s %s does not answer as documented: %v", got.Request.Method, got.Request.URL, err)
	}
}

func (h *host) callAllGetOperations(t *testing.T) {
	t.Helper()
	for _, operation := range daemon.Operations() {
		if operation.Method != http.MethodGet || strings.Contains(operation.Path, "{") {
			continue
		}
		if response := h.callAPI(t, anyStatus, "GET "+operation.Path, ""); response.Status == http.StatusInternalServerError {
			t.Errorf("%s: %s", operation.ID, response.Body)
		}
	}
}

// Each subtest name continues the sentence "API responses ...".
func TestAPIResponses(t *testing.T) {
	t.Parallel()
	h := newHost(t, standalone).start(t)
	h.callAllGetOperations(t)
	h.callAPI(t, 200, "PUT /manifests/shop?force", startBackend(t, "web")+startBackend(t, "cart")+
		ingress("a", "a.test", "web")+ingress("b", "b.test", "cart")+ingress("c", "c.test", "missing"))
	h.callAllGetOperations(t)

	t.Run("are those of the commands", func(t *testing.T) {
		for _, c := range []struct{ command, route, body, fields string }{
			{"status", "GET /status", "", "pid source counts problems certificates"},
			{"backends", "GET /peers", "", "upstreams"},
			{"backends default/web", "GET /peers/default%2Fweb", "", "upstream"},
			{"reach", "GET /reach", "", "services"},
			{"explain http://a.test/x", "POST /explain", `{"url": "http://a.test/x"}`, "request"},
			{"reload --dry-run", "GET /reload", "", "file reload done"},
			{"accept", "POST /accept", "", "held"},
			{"log-level", "GET /log-level", "", "level"},
			{"get", "GET /manifests", "", "items total"},
			{"get shop", "GET /manifests/shop", "", "version yaml"},
			{"get shop --history", "GET /manifests/shop/versions", "", "items"},
		} {
			printed := decode[map[string]any](t, h.runCLI(t, 0, strings.Fields(c.command+" -o json")...))
			returned := decode[map[string]any](t, h.callAPI(t, 200, c.route, c.body).Body)
			for field := range strings.FieldsSeq(c.fields) { // the remaining fields change over time
				if want, found := printed[field]; !found || !cmp.Equal(want, returned[field]) {
					t.Errorf("%s: %s is %v, but the command prints %v", c.route, field, returned[field], printed)
				}
			}
		}
	})

	t.Run("are paged and filtered", func(t *testing.T) {
		assertContains(t, h.callAPI(t, 200, "GET /peers?limit=1", "").Body, "default/cart", `"total":2,"next":1`)
		assertContains(t, h.callAPI(t, 200, "GET /peers?q=WEB", "").Body, "default/web", `"total":1}`)
		assertContains(t, h.callAPI(t, 200, "GET /problems?namespace=default", "").Body, "BackendNotFound")
		assertContains(t, h.callAPI(t, 200, "GET /problems?namespace=other", "").Body, `"items":[]`)
	})

	t.Run("say what is wrong", func(t *testing.T) {
		assertContains(t, h.callAPI(t, 404, "GET /peers/nothing", "").Body, "no such Service port")
		assertContains(t, h.callAPI(t, 400, "POST /explain", `{"url": "ftp://x"}`).Body, "cannot be explained")
		assertContains(t, h.callAPI(t, 503, "POST /drain", "").Body, "no VIP process")
		assertContains(t, h.callAPI(t, 400, "PUT /log-level", `{"level": "loud"}`).Body, "write debug")
	})

	t.Run("to what if change nothing", func(t *testing.T) {
		body := h.callAPI(t, 200, "POST /diff", fmt.Sprintf(`{"manifests": %q}`, ingress("a", "new.test", "web"))).Body
		assertContains(t, body, `"action":"add","kind":"host","name":"new.test"`, `"action":"remove","kind":"host","name":"a.test"`)
		assertNotContains(t, body, "b.test")
		assertContains(t, h.callAPI(t, 200, "POST /diff", `{"manifests": "a: ["}`).Body, "this is not YAML")
		h.expectProxyStatus(t, "a.test", 200)
	})

	t.Run("to steering are recorded at any log level", func(t *testing.T) {
		events := openStream(t, "GET", "http://"+h.dashboardAddr+"/api/v1/events?types=audit", "", bearer(h.token))
		h.callAPI(t, 200, "PUT /log-level", `{"level": "error"}`)
		h.callAPI(t, 200, "POST /reload", "")
		h.runCLI(t, 0, "log-level", "warn")
		h.awaitLog(t, `msg=audit .*who="token ci" action=setLogLevel detail=.*error`)
		h.awaitLog(t, `msg=audit .*who=".* \(pid \d+\) for alice" action=setLogLevel detail=.*warn`)
		awaitLine(t, events, `"who":"token ci","action":"reload"`)
	})
}

func awaitLine(t *testing.T, stream *http.Response, part string) {
	t.Helper()
	lines := bufio.NewScanner(stream.Body)
	for lines.Scan() {
		if strings.Contains(lines.Text(), part) {
			return
		}
	}
	t.Fatalf("the stream ended without %s: status %d, %v", part, stream.StatusCode, lines.Err())
}
