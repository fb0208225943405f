package httpclient_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
)

// lateWriter returns from each write long after the bytes have left, like a thread that loses its core at that moment.
type lateWriter struct{ net.Conn }

func (w lateWriter) Write(data []byte) (int, error) {
	defer time.Sleep(100 * time.Millisecond) // the fault itself: twice as long as a Transport waits for its writer
	return w.Conn.Write(data)
}

func TestOnlyTheServerEndsAConnection(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/last" {
			w.Header().Set("Connection", "close")
		}
		_, _ = io.WriteString(w, r.RemoteAddr)
	}))
	defer server.Close()
	client := httpclient.Client{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return lateWriter{conn}, err
	}}
	connection := client.Connection(t)
	get := func(path string) httpclient.Response {
		return client.Do(t.Context(), httpclient.Request{URL: server.URL + path, Via: connection})
	}

	if first, second := get("/").Must(t).Body, get("/last").Must(t).Body; first != second {
		t.Errorf("the first request came from %s, and the second from %s", first, second)
	}
	get("/").Must(t)
	server.CloseClientConnections()
	if got := get("/"); got.Err == nil {
		t.Errorf("the server has closed the connection without notice, but the next request got %+v", got)
	}
	if connection.Dials != 2 {
		t.Errorf("%d connections, want 2", connection.Dials)
	}
}
