package hostca

import (
	"cmp"
	"crypto/tls"
	"net/http"
	"sync"
)

// Transport verifies servers against the current Pool, unless Base has its own RootCAs. After a change of the CAs, it reuses no
// connection from before. It is safe for concurrent use.
type Transport struct {
	Base *http.Transport

	mu      sync.Mutex // guards current
	current *http.Transport
}

func (t *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL.Scheme != "https" {
		return t.Base.RoundTrip(request)
	}
	return t.forTLS().RoundTrip(request)
}

func (t *Transport) forTLS() *http.Transport {
	t.mu.Lock()
	defer t.mu.Unlock()
	if own := t.Base.TLSClientConfig; own != nil && own.RootCAs != nil {
		return t.Base
	}
	pool := Pool()
	if t.current != nil {
		if t.current.TLSClientConfig.RootCAs == pool {
			return t.current
		}
		t.current.CloseIdleConnections()
	}
	t.current = t.Base.Clone()
	t.current.TLSClientConfig = cmp.Or(t.current.TLSClientConfig, &tls.Config{})
	t.current.TLSClientConfig.RootCAs = pool
	return t.current
}

func (t *Transport) CloseIdleConnections() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Base.CloseIdleConnections()
	if t.current != nil {
		t.current.CloseIdleConnections()
	}
}
