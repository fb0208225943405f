package nginx_test

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/httpclient"
)

// ClientBodyTimeout, here one second, limits a client's pauses only while nginx buffers the request body. A gRPC stream and an
// unbuffered upload have their own, longer timeout (BodyMinutes), so they must survive the same pause.
func TestSilentStreams(t *testing.T) {
	t.Parallel()
	grpc := model.Profile{Protocol: model.ProtocolGRPC, BodyMinutes: 10}
	unbuffered := model.Profile{RequestUnbuffered: true}
	settings := dpSettings()
	settings.ClientBodyTimeout = time.Second
	p := dpStart(t, settings, grpc, unbuffered)
	peer := dpNewPeer(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/grpc") {
			dpGRPCEcho(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
	})
	p.model.Upstreams = sorted.Of(dpUpstream("d/a/80", &peer.dpBackend))
	p.model.Hosts = []*model.Host{dpHost("a.test",
		dpProtocolRoute("/grpc", "d/a/80", grpc), dpProtocolRoute("/unbuffered", "d/a/80", unbuffered), dpRoute(model.PathPrefix, "/", "d/a/80"))}
	p.push()

	body, say := io.Pipe()
	go func() { _, _ = say.Write(dpGRPC("one")) }()
	res := p.httpClient(httpclient.HTTP2).Open(t, httpclient.Request{
		Method: http.MethodPost, URL: "https://a.test/grpc", Header: []string{"Content-Type: application/grpc"}, BodyReader: body,
	})
	if got, err := dpReadGRPC(res.Body); got != "one" || err != nil {
		t.Fatalf("the first message: %q, %v", got, err)
	}
	stream := p.upload("a.test", "/unbuffered", "Content-Length: 2", "x")
	// Start a buffered upload last, and wait until it times out. By then, the two streams have paused for at least as long.
	cut := p.upload("a.test", "/", "Content-Length: 2", "x")
	if got, _ := io.ReadAll(cut.conn); len(got) > 0 && !strings.HasPrefix(string(got), "HTTP/1.1 408 ") {
		t.Errorf("the stalled buffered upload got %s", got)
	}
	if _, err := say.Write(dpGRPC("two")); err != nil {
		t.Fatal(err)
	}
	if got, err := dpReadGRPC(res.Body); got != "two" || err != nil {
		t.Errorf("the second message: %q, %v", got, err)
	}
	_ = say.Close()
	stream.send("x")
	if res := stream.answer(); res.StatusCode != 200 {
		t.Errorf("the unbuffered upload got status %d", res.StatusCode)
	}
}
