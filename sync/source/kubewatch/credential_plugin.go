package kubewatch

import (
	"fmt"
	"net/http"
	"sync"

	"k8s.io/client-go/rest"
)

// newHTTPClient returns a client whose requests end with their context, even if the kubeconfig has a credential plugin.
func newHTTPClient(config *rest.Config) (*http.Client, error) {
	client, err := rest.HTTPClientFor(config)
	if err != nil || config.ExecProvider == nil {
		return client, err
	}
	transport := &pluginTransport{next: client.Transport, command: config.ExecProvider.Command}
	return &http.Client{Transport: transport, Timeout: client.Timeout}, nil
}

// pluginTransport abandons a request whose context has ended. client-go runs a credential plugin inside the request, without a timeout,
// and blocks all other requests meanwhile.
type pluginTransport struct {
	next    http.RoundTripper
	command string

	mu sync.Mutex // guards lastAbandoned
	// lastAbandoned is closed when that request has really ended. New requests wait for it, so that goroutines do not pile up.
	lastAbandoned chan struct{}
}

// pluginHangsError means that a request was not sent, because an earlier one still waits for the credential plugin.
type pluginHangsError struct{ command string }

func (e pluginHangsError) Error() string {
	return fmt.Sprintf("the kubeconfig's credential plugin %s does not exit: kill its process, and find out why it hangs", e.command)
}

func (p *pluginTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	ctx := request.Context()
	p.mu.Lock()
	abandoned := p.lastAbandoned
	p.mu.Unlock()
	if abandoned != nil && !await(ctx, abandoned) {
		if request.Body != nil {
			_ = request.Body.Close()
		}
		return nil, pluginHangsError{p.command}
	}
	type outcome struct {
		response *http.Response
		err      error
	}
	delivered, ended := make(chan outcome), make(chan struct{})
	go func() {
		defer close(ended)
		response, err := p.next.RoundTrip(request)
		select {
		case delivered <- outcome{response, err}:
		case <-ctx.Done():
			if err == nil {
				_ = response.Body.Close()
			}
		}
	}()
	select {
	case o := <-delivered:
		return o.response, o.err
	case <-ctx.Done():
		p.mu.Lock()
		defer p.mu.Unlock()
		p.lastAbandoned = ended
		return nil, ctx.Err()
	}
}

// WrappedRoundTripper lets client-go find the transport, to close its connections.
func (p *pluginTransport) WrappedRoundTripper() http.RoundTripper { return p.next }
