package gateway_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/cmd/headgate/echo"
	"headgate/test/kit/product"
)

var sites atomic.Int32

// site is the namespace and the address of one test.
type site struct {
	*daemon
	t                  *testing.T
	namespace, address string
}

func newSite(t *testing.T) *site {
	t.Helper()
	product.LookAt(t)
	n := 100 + sites.Add(1) // of one length: names sort by age, and none begins with another
	return &site{daemon: shared, t: t, namespace: fmt.Sprintf("test-%d", n), address: fmt.Sprintf("10.244.%d.%d", 128+n/200, 1+n%200)}
}

// apply writes or replaces one file, until the test ends. Objects get the site's namespace and the apiVersion of Gateway API unless
// they have their own. $NAMESPACE and $ADDRESS are replaced.
func (s *site) apply(file, manifests string) {
	s.t.Helper()
	var all []byte
	for text := range strings.SplitSeq(strings.NewReplacer("$NAMESPACE", s.namespace, "$ADDRESS", s.address).Replace(manifests), "\n---\n") {
		object := map[string]any{"apiVersion": "gateway.networking.k8s.io/v1"}
		product.Must(s.t, yaml.Unmarshal([]byte(text), &object))
		meta, ok := object["metadata"].(map[string]any)
		if !ok {
			continue
		}
		if meta["namespace"] == nil && object["kind"] != "Namespace" {
			meta["namespace"] = s.namespace
		}
		out, err := yaml.Marshal(object)
		product.Must(s.t, err)
		all = append(append(all, "---\n"...), out...)
	}
	s.write(file, all)
}

// write is apply for a text that stays as it is.
func (s *site) write(file string, text []byte) {
	s.t.Helper()
	name := s.namespace + "-" + file + ".yaml"
	product.Replace(s.t, s.Path("manifests/"+name), string(text))
	s.edits.Add(1)
	s.t.Cleanup(func() { _ = os.Remove(s.Path("manifests/" + name)) })
}

// gateway applies the Gateway "edge" on the site's address. Without listeners, it has one for HTTP on port 80.
func (s *site) gateway(listeners ...string) {
	s.t.Helper()
	s.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, addresses: [{value: "$ADDRESS"}], listeners: [`+
		cmp.Or(strings.Join(listeners, ", "), "{name: http, port: 80, protocol: HTTP}")+`]}}`)
}

// service applies a Service whose port 80 leads to a TCP address. fields are added to that port.
func (s *site) service(name string, peer net.Addr, fields ...string) {
	s.t.Helper()
	s.apply("service-"+name, product.Service{Name: name, PortName: "main", PortFields: strings.Join(fields, ", ")}.At(peer.String()))
}

// backend serves a Service over HTTP/1.1 and HTTP/2 in the clear.
func (s *site) backend(name string, handler http.Handler, fields ...string) {
	s.t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = &http.Protocols{}
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	s.t.Cleanup(server.Close)
	s.service(name, server.Listener.Addr(), fields...)
}

// echoes serves Services that answer with their name and the request.
func (s *site) echoes(names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.backend(name, echo.Handler{Name: name})
	}
}

// request goes to the site's address, whatever host its URL names.
type request struct {
	method, url, body string
	header            []string    // "Name: value", Host included
	tls               *tls.Config // nil verifies nothing
	via               http.RoundTripper
}

type response struct {
	err    error
	status int
	header http.Header
	body   string
	echo   echo.Answer
	tls    *tls.ConnectionState
}

// String is "closed", the name of the echo that has answered with 200, or the status.
func (r response) String() string {
	switch {
	case errors.Is(r.err, context.DeadlineExceeded):
		return "no answer"
	case r.err != nil:
		return "closed"
	case r.status == http.StatusOK && r.echo.Name != "":
		return r.echo.Name
	}
	return strconv.Itoa(r.status)
}

// transport connects to the site's address. Over TLS it prefers HTTP/2.
func (s *site) transport(config *tls.Config) *http.Transport {
	return &http.Transport{
		TLSClientConfig: cmp.Or(config.Clone(), &tls.Config{InsecureSkipVerify: true}), ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(address)
			return (&net.Dialer{}).DialContext(ctx, network, net.JoinHostPort(s.address, port))
		},
	}
}

// send makes a new connection unless the request says via what it goes. It follows no redirect.
func (s *site) send(r request) response {
	s.settle()
	ctx, cancel := context.WithTimeout(s.t.Context(), product.WaitTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, r.method, r.url, strings.NewReader(r.body))
	if err != nil {
		return response{err: err}
	}
	for _, line := range r.header {
		name, value, _ := strings.Cut(line, ": ")
		req.Header.Add(name, value)
	}
	req.Host = cmp.Or(req.Header.Get("Host"), req.Host)
	if r.via == nil {
		transport := s.transport(r.tls)
		defer transport.CloseIdleConnections()
		r.via = transport
	}
	res, err := r.via.RoundTrip(req)
	if err != nil {
		return response{err: err}
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	got := response{err: err, status: res.StatusCode, header: res.Header, body: string(body), tls: res.TLS}
	_ = json.Unmarshal(body, &got.echo) // not every backend is an echo
	return got
}

// await repeats a request until response.String is as wanted.
func (s *site) await(r request, want string) (got response) {
	s.t.Helper()
	s.eventually(func() error {
		if got = s.send(r); got.String() != want {
			return fmt.Errorf("%s %q: got %s (%s), want %s", r.url, r.header, got, fmt.Sprint(got.err), want)
		}
		return nil
	})
	return got
}

// expect sends a request once.
func (s *site) expect(r request, want string) response {
	s.t.Helper()
	got := s.send(r)
	if got.String() != want {
		s.t.Errorf("%s %q: got %s (%v), want %s", r.url, r.header, got, got.err, want)
	}
	return got
}

func (s *site) eventually(check func() error) {
	s.t.Helper()
	if err := product.Poll(product.WaitTimeout, check); err != nil {
		s.t.Fatalf("%v\n%s", err, s.Output("status"))
	}
}
