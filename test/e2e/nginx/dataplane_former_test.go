package nginx_test

import (
	"bufio"
	"crypto/tls"
	"io"
	"net/http"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/product"
)

// A route's profile is the set of its settings that are fixed in nginx.conf, such as buffer sizes and the backend protocol. After a
// reload, the old workers still receive the new routes, but their nginx.conf lacks the new profile.
//
// In this test, a client starts a request before such a reload and finishes it afterwards. The old worker must serve it with the
// previous profile. The exception is a route that now requires TLS to the backend: it returns 503 instead of using cleartext.
func TestRoutesOfWorkersOfTheLoadBefore(t *testing.T) {
	t.Parallel()
	ca := dpNewCA(t, "former")
	secure := &tls.Config{Certificates: []tls.Certificate{ca.keyPair("a.internal")}}
	id := &model.Identity{ID: "0123456789ab", CA: ca.pem, Verify: true, Name: "a.internal", ServerName: true}
	for name, c := range map[string]struct {
		peer         *tls.Config
		before, then model.Profile
		want         int
	}{
		"other buffers":       {before: model.Profile{}, then: model.Profile{BufferSize: 8}, want: 200},
		"other buffers still": {before: model.Profile{BufferSize: 8}, then: model.Profile{BufferSize: 16}, want: 200},
		"a certificate": {
			peer: secure, before: model.Profile{Protocol: model.ProtocolHTTPS},
			then: model.Profile{Protocol: model.ProtocolHTTPS, Identity: id.ID}, want: 200,
		},
		"other buffers over TLS": {
			peer: secure, before: model.Profile{Protocol: model.ProtocolHTTPS, Identity: id.ID},
			then: model.Profile{Protocol: model.ProtocolHTTPS, Identity: id.ID, BufferSize: 8}, want: 200,
		},
		"TLS": {peer: nil, before: model.Profile{}, then: model.Profile{Protocol: model.ProtocolHTTPS}, want: 503},
	} {
		t.Run(name, func(t *testing.T) {
			peer := dpNewPeer(t, c.peer, nil)
			route := dpProtocolRoute("/", "d/a/80", c.before)
			p := dpLoad(t, dpSettings(), model.Model{
				Identities: []*model.Identity{id}, Upstreams: sorted.Of(dpAddressed("d/a/80", peer.address)),
				Hosts: []*model.Host{dpHost("a.test", route)},
			})
			for _, w := range p.workerPIDs() { // make every worker load the old route
				p.only(w, func() { p.do(dpGet()) })
			}
			conn, err := p.dial(t.Context(), p.http)
			product.Must(t, err)
			defer conn.Close()
			if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a.test\r\n"); err != nil {
				t.Fatal(err)
			}
			p.do(dpGet()) // nginx accepts connections in order, so an old worker now has conn
			seen := len(peer.seen())
			next := *route
			next.Profile = c.then
			p.layout.KeepProfiles = []model.Profile{c.before}
			p.model.Hosts = []*model.Host{dpHost("a.test", &next)}
			p.reload()
			p.push()
			product.Must(t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
			if _, err := io.WriteString(conn, "\r\n"); err != nil {
				t.Fatal(err)
			}
			answer, err := http.ReadResponse(bufio.NewReader(conn), nil)
			product.Must(t, err)
			defer answer.Body.Close()
			if answer.StatusCode != c.want {
				t.Errorf("got status %d, want %d", answer.StatusCode, c.want)
			}
			if got := len(peer.seen()) - seen; (got == 1) != (c.want == http.StatusOK) {
				t.Errorf("the peer got %d requests", got)
			}
		})
	}
}
