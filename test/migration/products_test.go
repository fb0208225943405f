package migration

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"headgate/cmd/headgate/migrate/convert"
	"headgate/cmd/headgate/migrate/frame"
	"headgate/cmd/headgate/migrate/gitops"
	"headgate/cmd/headgate/migrate/products"
	"headgate/gateway/snapshot"
	"headgate/test/product"
)

// TestConvertedObjectsAnswerAsDocumented serves all cases of testdata with one proxy, each on an address of its own. A case has
// in.yaml with one Gateway, and requests over http, one on a line:
//
//	METHOD URL [Header:value]... => STATUS [backend=NAME] [path=PATH] [request.Header=value] [response.Header=value]
//
// The test makes the Services that routes name. The port 9001 of 127.0.0.1 answers, too.
func TestConvertedObjectsAnswerAsDocumented(t *testing.T) {
	files, err := filepath.Glob("testdata/*/*.txtar")
	product.Must(t, err)
	startEcho(t, "127.0.0.1:9001", "fixed")
	var addresses, objects, requests []string
	for i, file := range files {
		parts := map[string][]byte{}
		for _, f := range txtar.Parse([]byte(product.Read(t, file))).Files {
			parts[f.Name] = f.Data
		}
		namespace, address := fmt.Sprint("case-", i), fmt.Sprint("127.1.0.", i+1)
		text := converted(t, namespace, parts["in.yaml"])
		if again := converted(t, namespace, parts["in.yaml"], text); !bytes.Equal(text, again) {
			t.Errorf("%s: a second run beside the first one's output gives other objects", file)
		}
		text = gatewayClass.ReplaceAll(text, nil)
		text = bytes.ReplaceAll(text, []byte("  gatewayClassName:"), []byte("  addresses: [{value: "+address+"}]\n  gatewayClassName:"))
		addresses, objects, requests = append(addresses, address+":80"), append(objects, string(text)), append(requests, string(parts["requests"]))
	}
	g := product.NewGateway(t, fmt.Sprintf("listeners: {http: [%s], https: [%s]}", strings.Join(addresses, ", "), product.FreeAddress(t)))
	g.Write("all.yaml", append(objects, backendsOf(t, strings.Join(objects, "")),
		"{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate}, spec: {controllerName: headgate.io/ingress}}")...)
	g.Start()
	g.Settle(t)
	for i, file := range files {
		for line := range strings.Lines(requests[i]) {
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
				if wrong := askConverted(t, addresses[i], line); wrong != "" {
					t.Errorf("%s: %s:%s", file, line, wrong)
				}
			}
		}
	}
}

var (
	gatewayClass = regexp.MustCompile(`---\napiVersion: .*\nkind: GatewayClass\n(?:[^-].*\n)+`)
	ownNamespace = regexp.MustCompile(`(?m)^  namespace: (.*)$`)
	backendRef   = regexp.MustCompile(`name: ([\w-]+),?\s+(?:namespace: ([\w-]+),?\s+)?port: (\d+)`)
)

func converted(t *testing.T, namespace string, texts ...[]byte) []byte {
	t.Helper()
	files, input := &gitops.Files{Namespace: namespace}, frame.NewInput(products.All())
	for i, text := range texts {
		files.Add(fmt.Sprint(i, ".yaml"), text)
	}
	r, err := convert.Run(t.Context(), input, convert.Options{
		Products: products.All(), Gateway: snapshot.Key{Namespace: namespace}, Restore: files.Read(input), Now: time.Now(), WithSecrets: true,
	})
	product.Must(t, err)
	if bytes.Contains(r.Objects, []byte("s3cret")) {
		t.Errorf("the objects of %s show the value of a Secret", namespace)
	}
	return append(r.Objects, r.Secrets...)
}

func backendsOf(t *testing.T, objects string) (manifests string) {
	made := map[string]bool{}
	for document := range strings.SplitSeq(objects, "---\n") {
		for _, ref := range backendRef.FindAllStringSubmatch(document, -1) {
			s := product.Service{Name: ref[1], Namespace: cmp.Or(ref[2], ownNamespace.FindStringSubmatch(document)[1])}
			s.Port, _ = strconv.Atoi(ref[3])
			if key := s.Namespace + "/" + s.Name; !made[key] && !strings.Contains(objects, "kind: Service\nmetadata:\n  name: "+s.Name+"\n") {
				made[key], manifests = true, manifests+s.At(startEcho(t, "127.0.0.1:0", s.Name))
			}
		}
	}
	return manifests
}

// startEcho reports each request in the headers of its answer.
func startEcho(t *testing.T, address, name string) string {
	listener, err := net.Listen("tcp", address)
	product.Must(t, err)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Echo-Backend", name)
		w.Header().Set("Echo-Path", r.RequestURI)
		for header, values := range r.Header {
			w.Header()["Echo-Request-"+header] = values
		}
	})}}
	server.Start()
	t.Cleanup(server.Close)
	return listener.Addr().String()
}

func askConverted(t *testing.T, address, line string) (wrong string) {
	asked, wanted, _ := strings.Cut(line, " => ")
	words := strings.Fields(asked)
	request, err := http.NewRequestWithContext(t.Context(), words[0], words[1], nil)
	product.Must(t, err)
	request.URL.Host, request.Close = address, true
	if password, has := request.URL.User.Password(); has {
		request.SetBasicAuth(request.URL.User.Username(), password)
	}
	for _, header := range words[2:] {
		name, value, _ := strings.Cut(header, ":")
		request.Header.Add(name, value)
	}
	response, err := new(http.Transport).RoundTrip(request)
	if err != nil {
		return " " + err.Error()
	}
	defer response.Body.Close()
	response.Header.Set("Status", strconv.Itoa(response.StatusCode))
	header := strings.NewReplacer("response.", "", "request.", "Echo-Request-", "backend", "Echo-Backend", "path", "Echo-Path")
	for want := range strings.FieldsSeq("status=" + wanted) {
		if name, value, _ := strings.Cut(want, "="); response.Header.Get(header.Replace(name)) != value {
			wrong += fmt.Sprintf(" %s is %q", name, response.Header.Get(header.Replace(name)))
		}
	}
	return wrong
}
