package controlplane

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"

	"headgate/internal/tcpprobe"
	"headgate/sync/backend/healthcheck"
)

// checkResult is the outcome of one health check of a control-plane endpoint. The zero value means that it has not been checked yet.
type checkResult struct {
	err             error // nil if the endpoint is healthy
	connected       bool  // the TCP connection was established
	status          int   // HTTP status of /readyz; 0 without a response, and for ports other than the API server's
	sentCredentials bool  // the request was sent with the credentials, whether or not the server accepted them
}

func (r checkResult) accessDenied() bool {
	return r.status == http.StatusUnauthorized || r.status == http.StatusForbidden
}

// succeededOrWasLate reports that the check succeeded, or failed only because the response was late.
func (r checkResult) succeededOrWasLate() bool {
	if !r.connected {
		return false
	}
	return r.err == nil || errors.Is(r.err, errSlow) // errSlow marks a successful response that came after the normal timeout.
}

func (r checkResult) String() string {
	switch {
	case r.err != nil:
		return healthcheck.StableError(r.err).Error() // omits varying details, so that a repeated failure keeps the same text
	case r.accessDenied():
		return fmt.Sprintf("alive, but its readiness is unknown: /readyz returns %d without valid credentials", r.status)
	case r.status != 0:
		return "ready"
	case r.connected:
		return "accepts connections"
	}
	return "not checked yet"
}

// check decides whether an endpoint is healthy. An API server is healthy if /readyz returns 200. For any other port, a TCP connection
// is enough.
//
// A 401 or 403 says nothing about readiness: distributions such as k3s refuse anonymous requests, and this host's credentials may be
// missing or expired. So such a server counts as healthy too. The exception is a server that refuses credentials which another API server
// accepts, because that server is probably still starting.
func (b *Balancer) check(ctx context.Context, endpoint netip.AddrPort) checkResult {
	creds, acceptedElsewhere := b.credentialsFor(endpoint)
	result := b.requestReadiness(ctx, endpoint, creds)
	// A server that has received credentials which work on another API server has no excuse for a 401 or 403.
	mustReturnOK := acceptedElsewhere && result.sentCredentials
	if result.sentCredentials && result.accessDenied() {
		result = b.requestReadiness(ctx, endpoint, nil) // retry anonymously, so that an expired token does not hide a public /readyz
	}
	toleratedDenial := result.accessDenied() && !mustReturnOK
	acceptable := result.status == http.StatusOK || toleratedDenial
	gotResponse := result.status != 0
	if gotResponse && !acceptable {
		result.err = fmt.Errorf("/readyz returns %d", result.status)
	}
	return result
}

// credentialsFor returns the current credentials, and whether a different API server accepted them in its last check.
func (b *Balancer) credentialsFor(endpoint netip.AddrPort) (creds *credentials, acceptedElsewhere bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for other, r := range b.results {
		if other != endpoint && r.sentCredentials && r.status == http.StatusOK {
			return b.credentials, true
		}
	}
	return b.credentials, false
}

// requestReadiness connects to an endpoint. On the API server's port, it also requests /readyz. If creds is nil, the request is anonymous.
func (b *Balancer) requestReadiness(ctx context.Context, endpoint netip.AddrPort, creds *credentials) checkResult {
	dialer := net.Dialer{Timeout: timeout}
	if endpoint.Port() != b.apiPort {
		dialer.Control = tcpprobe.Hide
	}
	conn, err := dialer.DialTCP(ctx, "tcp", netip.AddrPort{}, endpoint)
	if err != nil {
		return checkResult{err: err}
	}
	defer conn.Close()
	r := checkResult{connected: true}
	if endpoint.Port() != b.apiPort {
		return r
	}
	deadline, _ := ctx.Deadline() // The caller always sets one.
	r.err = conn.SetDeadline(deadline)
	if r.err != nil {
		return r
	}
	// The handshake succeeds with any server, but only a server of this cluster may get the credentials. During the handshake, the TLS
	// configuration verifies the server's certificate, and stores the answer in serverIsVerified. If creds is nil, the answer stays false.
	var serverIsVerified bool
	secure := tls.Client(conn, creds.tlsConfig(&serverIsVerified))
	r.err = secure.HandshakeContext(ctx)
	r.sentCredentials = serverIsVerified // A verified server gets the client certificate in the handshake, and the token below.
	if r.err != nil {
		return r
	}
	head := "GET /readyz HTTP/1.1\r\nHost: " + endpoint.String() + "\r\nUser-Agent: headgate-health\r\nConnection: close\r\n"
	if r.sentCredentials && creds.Token != "" {
		head += "Authorization: Bearer " + creds.Token + "\r\n"
	}
	_, r.err = io.WriteString(secure, head+"\r\n")
	if r.err == nil {
		r.status, r.err = healthcheck.ReadStatus(secure)
	}
	return r
}
