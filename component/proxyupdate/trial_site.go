package proxyupdate

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/sync/nginx/luapush"
)

const (
	stubResponse   = "the stub of headgate's trial"
	requestTimeout = 10 * time.Second
)

// trialSite is what a trial serves: a host for each handshake, all with a route to a stub in this process.
type trialSite struct {
	handshakes           []handshake
	backend, http, https netip.AddrPort
	stop                 func()
}

// The caller must call stop.
func startSite(ctx context.Context, handshakes []handshake) (*trialSite, error) {
	site := &trialSite{handshakes: handshakes}
	// nginx's ports stay bound until this function returns, so that all three ports differ.
	for _, address := range []*netip.AddrPort{&site.http, &site.https} {
		reserved, err := listenOnLoopback(ctx, address)
		if err != nil {
			return nil, err
		}
		defer reserved.Close()
	}
	listener, err := listenOnLoopback(ctx, &site.backend)
	if err != nil {
		return nil, err
	}
	stub := &http.Server{ReadHeaderTimeout: requestTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, stubResponse)
	})}
	stopped := make(chan error, 1)
	go func() { stopped <- stub.Serve(listener) }()
	site.stop = func() {
		_ = stub.Close()
		<-stopped
	}
	return site, nil
}

func listenOnLoopback(ctx context.Context, address *netip.AddrPort) (net.Listener, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp4", "127.0.0.1:0")
	if err == nil {
		*address = listener.Addr().(*net.TCPAddr).AddrPort()
	}
	return listener, err
}

// trialName pads the number, because the lists of a model must be sorted.
func trialName(i int) string { return fmt.Sprintf("trial-%06d.invalid", i) }

func (s *trialSite) model(settings model.Settings) *model.Model {
	stub := &model.Upstream{ID: "trial/stub/80", Algorithm: model.RoundRobin, Peers: []model.Peer{{Address: s.backend, Weight: 1}}}
	routes := []*model.Route{{
		Match:    model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: "/"}},
		Backends: []model.Backend{{Upstream: stub.ID, Weight: 1}}, Retry: model.Retry{Tries: 3}, Profile: settings.DefaultProfile,
	}}
	m := &model.Model{
		Settings: settings, Upstreams: sorted.Of(stub), Hosts: []*model.Host{{Routes: routes}},
		Listeners: []model.Listener{{Address: s.http, Scheme: model.HTTP}, {Address: s.https, Scheme: model.HTTPS, HTTP2: true}},
	}
	for i, h := range s.handshakes {
		certificate := h.certificate.Certificate
		certificate.ID = model.CertificateID(trialName(i))
		m.Certificates = append(m.Certificates, &certificate)
		m.Hosts = append(m.Hosts, &model.Host{Name: model.HostName(trialName(i)), TLS: true, Certificate: certificate.ID, Routes: routes})
	}
	return m
}

// pushModel uses the control socket, so that no private key is written to the temporary folder.
func pushModel(ctx context.Context, control *luapush.Client, m *model.Model) error {
	var bodies, pointers []luastate.Record
	for _, o := range luastate.NewEncoder().Encode(m).Objects() {
		bodies = append(bodies, luastate.Record{Op: luastate.OpBody, Key: o.Hash, Value: o.Body})
		pointers = append(pointers, luastate.Record{Op: luastate.OpPointer, Key: o.Key, Value: []byte(o.Hash)})
	}
	commit := []luastate.Record{{Op: luastate.OpRevision, Value: []byte("1")}}
	_, err := control.Push(ctx, luapush.Push{AnyBase: true, Revision: 1, Records: slices.Concat(bodies, pointers, commit)})
	return err
}

func (s *trialSite) visit(ctx context.Context, explain func(error) error) error {
	if err := fetchStub(ctx, "http://"+s.http.String(), "trial.invalid", &http.Transport{}); err != nil {
		return fmt.Errorf("%w (in an HTTP request to a test server)", explain(err))
	}
	url := "https://" + s.https.String()
	if len(s.handshakes) == 0 {
		transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}
		if err := fetchStub(ctx, url, "trial.invalid", transport); err != nil {
			return fmt.Errorf("%w (in an HTTPS request to a test server)", explain(err))
		}
	}
	for i, h := range s.handshakes {
		transport := &http.Transport{TLSClientConfig: h.clientConfig(trialName(i)), ForceAttemptHTTP2: h.version == tls.VersionTLS13}
		if err := fetchStub(ctx, url, trialName(i), transport); err != nil {
			return fmt.Errorf("certificate %s (%s) with %s: %w", h.certificate.ID, h.certificate.kind, tls.VersionName(h.version), explain(err))
		}
	}
	return nil
}

func fetchStub(ctx context.Context, url, host string, transport *http.Transport) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	transport.DisableKeepAlives = true
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	request.Host = host
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, int64(len(stubResponse))+1))
	if err == nil && (response.StatusCode != http.StatusOK || string(body) != stubResponse) {
		err = fmt.Errorf("nginx responds with status %d instead of the server's response", response.StatusCode)
	}
	return err
}
