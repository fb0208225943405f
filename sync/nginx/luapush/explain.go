package luapush

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"headgate/gateway/failure"
	"headgate/internal/socket"
)

// Explainer finds out how the proxy would handle a request, for `headgate explain`. It sends the request to a special Unix socket,
// where it passes through nginx's real parser and router. A built-in echo server takes the place of the backend.
// An Explainer is safe for concurrent use.
type Explainer struct {
	// The paths of the Unix sockets for plain requests and for TLS requests. Both are required.
	HTTPSocket, HTTPSSocket string
	// Timeout bounds a request; 0 means 5 s.
	Timeout time.Duration
}

// Probe is a request to be explained. Method, Target and Header are sent verbatim, even if they are malformed.
type Probe struct {
	// TLS selects HTTPS. ServerName is the SNI; if it is empty, no SNI is sent.
	TLS        bool
	ServerName string
	// Client and Listener are the simulated source and destination addresses. If only one is IPv6, the other is sent as ::ffff:a.b.c.d.
	Client, Listener netip.AddrPort
	Method, Target   string
	// Header has the header lines ("Name: value") in order, including Host.
	Header []string
}

// ErrInvalidProbe means that a Probe contains a line break or an empty header, which would split it into two requests.
var ErrInvalidProbe = errors.New("the request cannot be sent")

// ProbeResult describes how the proxy handled a Probe.
type ProbeResult struct {
	// Status is the status of a response that the proxy generated itself. Ignore it if Sent is set, because a backend would respond.
	Status   int
	Reason   failure.Reason
	Location string
	// Router has the router's decisions. It is nil if nginx rejected the request before routing.
	Router *RouterView
	// Sent is the request that a backend would receive. It is nil if the proxy responds itself.
	Sent *BackendRequest
	// Certificate is the server certificate of the TLS handshake, or nil without TLS.
	Certificate *x509.Certificate
}

// BackendRequest has the request line and the Host header that a backend would receive.
type BackendRequest struct {
	Method, URI, Host string
}

// RouterView is how the router handled one request.
type RouterView struct {
	// Revision is the version of the pushed configuration that the worker has used.
	Revision uint64 `json:"revision"`
	Name     string `json:"name"`
	// Host is the virtual host that matches that hostname, or nil if there is none. "" is the catch-all host.
	Host *string `json:"host"`
	// Listener is the model.ListenerID of the Gateway listener that accepted the request, if any. Host belongs to that listener.
	Listener string `json:"listener"`
	// ListenerRefusal is the reason why no listener accepts the request.
	ListenerRefusal  string `json:"refusal"`
	ClosesConnection bool   `json:"closed"`
	// HostUndecodable is true if the virtual host exists, but the worker could not decode its data.
	HostUndecodable bool `json:"broken"`
	// Path is the path that was matched: decoded and normalised.
	Path string `json:"path"`
	// Error is set if one of the host's regular expressions failed to run on Path.
	Error string `json:"error"`
	// CheckedClientIP is the client IP that was checked against the route's IP allow-list. It is empty if the route has no such list.
	CheckedClientIP string        `json:"client"`
	Route           *RouteView    `json:"route"`
	Upstream        *UpstreamView `json:"upstream"`
	// Notes describe what the route's filters did. If a filter sent the response, the last note says why.
	Notes []string `json:"notes"`
	// Untested has the kind of each authentication check that the probe has passed without running it.
	Untested []string `json:"untested"`
	// Ambiguity is set if the request was rejected because a backend could interpret it as a request with different access control.
	// It describes that other interpretation.
	Ambiguity string `json:"ambiguity"`
	// ForeignHostname is true if a rule without a host has matched, but the hostname is delegated to other namespaces.
	ForeignHostname bool `json:"foreignHostname"`
}

// RouteView describes the matched route.
type RouteView struct {
	// Type says how Path is matched: "exact", "prefix" or "regex". It is "rest" for the host's fallback, which applies if no route matches.
	Type string `json:"Type"`
	Path string `json:"Path"`
	// When lists the other match conditions, such as headers, formatted by model.Conditions.
	When string `json:"When"`
	// Source identifies the Kubernetes object that defines the route, and its backend: kind, namespace, name, Service and port. An
	// example is ["Ingress", "shop", "web", "cart", "80"].
	Source [5]string `json:"Source"`
	// Unavailable is true if the route's Kubernetes objects are invalid.
	Unavailable bool `json:"Unavailable"`
	// RejectedForProtection is true if the proxy rejects the request to keep it from bypassing an access check. For example, an HTTPRoute
	// requires a login for /admin, but a public Ingress has won the hostname. A request for /admin is then rejected, and Source
	// names the HTTPRoute.
	RejectedForProtection bool `json:"Protected"`
	// MaxBody is the body size limit in bytes that the router enforces. If it is 0, the limit of the nginx location applies.
	MaxBody int64 `json:"MaxBody"`
	// TimeoutsAndTries has the timeouts in milliseconds and the number of tries, as "connect,send,read,tries". It is empty for the defaults.
	TimeoutsAndTries string `json:"Policy"`
	// Profile names the nginx location that proxies the request. It is empty for the default location.
	Profile   string   `json:"Profile"`
	Redirects bool     `json:"Redirects"`
	Rewrites  bool     `json:"Rewrites"`
	Backends  []string `json:"Backends"`
}

// UpstreamView describes the chosen upstream, as the responding worker sees it.
type UpstreamView struct {
	ID            string `json:"id"`
	Known         bool   `json:"known"` // the worker has the upstream's data
	EndpointCount int    `json:"count"`
	Algorithm     string `json:"algorithm"`
}

// Explain sends p and returns how the proxy handled it. It returns ErrUnreachable if no proxy listens on the socket, and
// ErrInvalidProbe if p cannot be sent as one request.
func (e Explainer) Explain(ctx context.Context, p Probe) (ProbeResult, error) {
	head, err := p.requestHead()
	if err != nil {
		return ProbeResult{}, err
	}
	timeout := e.Timeout
	if timeout <= 0 {
		timeout = 5 * time.Second
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	path := e.HTTPSocket
	if p.TLS {
		path = e.HTTPSSocket
	}
	conn, err := socket.Dial(ctx, path)
	if err != nil {
		return ProbeResult{}, fmt.Errorf("explain: %w: %w", ErrUnreachable, err)
	}
	defer func() { _ = conn.Close() }()
	// A deadline in the past interrupts blocked reads and writes.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	result, err := p.roundTrip(ctx, conn, head)
	if err != nil {
		return ProbeResult{}, fmt.Errorf("explain over %s: %w", path, err)
	}
	return result, nil
}

// requestHead formats the request line and the headers, and adds the simulated client IP as the last hop of X-Forwarded-For. nginx reads
// the client IP from that header if trusted proxies are configured. Otherwise it uses the PROXY protocol header (see proxyHeader).
func (p Probe) requestHead() (string, error) {
	var b strings.Builder
	requestLine := p.Method + " " + p.Target + " HTTP/1.1"
	for i, line := range append([]string{requestLine}, p.Header...) {
		if strings.ContainsAny(line, "\r\n") {
			return "", fmt.Errorf("%w: %q holds a line end", ErrInvalidProbe, line)
		}
		isHeader := i > 0
		if isHeader && line == "" {
			return "", fmt.Errorf("%w: header %d is empty", ErrInvalidProbe, i)
		}
		b.WriteString(line + "\r\n")
	}
	if p.Client.IsValid() {
		b.WriteString("X-Forwarded-For: " + p.Client.Addr().Unmap().String() + "\r\n")
	}
	b.WriteString("\r\n")
	return b.String(), nil
}

func (p Probe) roundTrip(ctx context.Context, conn net.Conn, head string) (ProbeResult, error) {
	var result ProbeResult
	if _, err := io.WriteString(conn, p.proxyHeader()); err != nil {
		return result, err
	}
	if p.TLS {
		// The certificate is not verified, because the goal is only to report which one the proxy presents.
		tlsConn := tls.Client(conn, &tls.Config{ServerName: p.ServerName, InsecureSkipVerify: true, MinVersion: tls.VersionTLS12})
		if err := tlsConn.HandshakeContext(ctx); err != nil {
			return result, fmt.Errorf("TLS handshake: %w", err)
		}
		result.Certificate = tlsConn.ConnectionState().PeerCertificates[0]
		conn = tlsConn
	}
	if _, err := io.WriteString(conn, head); err != nil {
		return result, err
	}
	res, err := readFinalResponse(bufio.NewReader(conn), p.Method)
	if err != nil {
		return result, fmt.Errorf("read the answer: %w", err)
	}
	defer func() { _ = res.Body.Close() }() // only the headers are needed
	result.Status = res.StatusCode
	result.Location = res.Header.Get("Location")
	err = result.parseHeaders(res.Header)
	return result, err
}

// readFinalResponse skips interim responses, such as 100 Continue (RFC 9110 section 15.2). 101 Switching Protocols counts as final.
func readFinalResponse(reader *bufio.Reader, method string) (*http.Response, error) {
	for {
		res, err := http.ReadResponse(reader, &http.Request{Method: method})
		if err != nil || res.StatusCode >= http.StatusOK || res.StatusCode == http.StatusSwitchingProtocols {
			return res, err
		}
	}
}

func (p Probe) proxyHeader() string {
	client := p.Client
	listener := p.Listener
	family := "TCP4"
	if client.Addr().Is6() || listener.Addr().Is6() {
		family = "TCP6"
	}
	return fmt.Sprintf("PROXY %s %s %s %d %d\r\n", family, formatForFamily(client.Addr(), family), formatForFamily(listener.Addr(), family),
		client.Port(), listener.Port())
}

// Both addresses of a PROXY header must have the same family, so in a TCP6 header an IPv4 address is written as an IPv4-mapped one.
func formatForFamily(a netip.Addr, family string) string {
	if family == "TCP6" && a.Is4() {
		return "::ffff:" + a.String()
	}
	return a.String()
}

func (r *ProbeResult) parseHeaders(h http.Header) error {
	r.Reason = failure.Reason(h.Get("X-Headgate-Reason"))
	if text := h.Get("X-Headgate-Explain"); text != "" {
		r.Router = new(RouterView)
		if err := json.Unmarshal([]byte(text), r.Router); err != nil {
			return fmt.Errorf("decode the proxy's explanation: %w", err)
		}
	}
	text := h.Get("X-Headgate-Sent")
	if text == "" {
		return nil
	}
	var sent struct{ Request, Host string }
	if err := json.Unmarshal([]byte(text), &sent); err != nil {
		return fmt.Errorf("decode the request for the pod: %w", err)
	}
	// The target may contain spaces, so look for the protocol version from the end.
	method, target, _ := strings.Cut(sent.Request, " ")
	target, _, _ = strings.CutLast(target, " HTTP/")
	r.Sent = &BackendRequest{Method: method, URI: target, Host: sent.Host}
	return nil
}

// Peer is one endpoint of an upstream.
type Peer struct {
	Address  string `json:"address"` // IP and port
	Weight   int    `json:"weight"`
	Draining bool   `json:"draining"`
	Cluster  string `json:"cluster,omitempty"`
}

// ParsePeers decodes the result of Client.Peers, which asks the proxy for the endpoints of an upstream.
func ParsePeers(raw json.RawMessage) ([]Peer, error) {
	var body struct{ Peers json.RawMessage }
	if err := json.Unmarshal(raw, &body); err != nil {
		return nil, fmt.Errorf("decode the endpoints: %w", err)
	}
	peers, err := decodeLuaList[Peer](body.Peers)
	if err != nil {
		return nil, fmt.Errorf("decode the endpoints: %w", err)
	}
	return peers, nil
}
