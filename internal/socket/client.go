package socket

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"time"
)

// Peer is another headgate process on this host.
type Peer struct {
	Socket string
	Name   string // for messages, such as "VIP process"
	Unit   string // its systemd unit
	// NotRunning is the advice for a socket on which nobody listens. "" gives general advice.
	NotRunning string

	Timeout   time.Duration     // for a request and its response; 0 means none
	MaxBytes  int64             // A longer response is truncated; 0 means no limit.
	Transport http.RoundTripper // nil opens a new connection to Socket for each request
}

// VIPProcess returns the Peer for the socket of `headgate vip run`.
func VIPProcess(path string, timeout time.Duration) Peer {
	return Peer{
		Socket: path, Name: "VIP process", Unit: "headgate-vip", Timeout: timeout,
		NotRunning: "'headgate vip run' " + notRunningAdvice,
	}
}

// Request is an HTTP request to a Peer.
type Request struct {
	Method string // GET if empty
	Path   string // including any query
	Header http.Header
	Body   []byte
}

// Response is the complete response of a Peer.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

// Call sends a request. The error wraps ErrUnreachable if no complete response arrives, and is a *RefusedError for a status other than
// 2xx. Redirects are not followed, because the server could use them to trigger other requests.
func (p Peer) Call(ctx context.Context, r Request) (Response, error) {
	request, err := http.NewRequestWithContext(ctx, r.Method, "http://headgate"+r.Path, bytes.NewReader(r.Body))
	if err != nil {
		return Response{}, p.Unreachable(fmt.Errorf("make request: %w", err))
	}
	maps.Copy(request.Header, r.Header)
	setUserHeader(request)
	client := http.Client{Timeout: p.Timeout, CheckRedirect: NoRedirect, Transport: p.Transport}
	if client.Transport == nil {
		dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return Dial(ctx, p.Socket) }
		client.Transport = &http.Transport{DisableKeepAlives: true, DialContext: dial}
	}
	response, err := client.Do(request)
	if err != nil {
		return Response{}, p.Unreachable(err)
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(response.Body, cmp.Or(p.MaxBytes, math.MaxInt64)))
	if err != nil {
		return Response{}, p.Unreachable(err)
	}
	if response.StatusCode/100 != 2 {
		return Response{}, &RefusedError{Status: response.StatusCode, Body: body, peer: p}
	}
	return Response{Status: response.StatusCode, Header: response.Header, Body: body}, nil
}

// ErrUndecodable comes together with ErrUnreachable, and shows that some process has responded.
var ErrUndecodable = errors.New("the response is not from headgate")

// CallJSON is Call for a response in JSON. Any other response counts as ErrUnreachable, because it cannot come from the Peer.
func CallJSON[T any](ctx context.Context, p Peer, r Request) (T, error) {
	var value, none T
	response, err := p.Call(ctx, r)
	if err != nil {
		return none, err
	}
	if err := json.Unmarshal(response.Body, &value); err != nil {
		return none, p.Unreachable(fmt.Errorf("%w: %w", ErrUndecodable, err))
	}
	return value, nil
}
