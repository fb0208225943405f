package luapush

import (
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// This test cancels a request while its connection is still being opened. The client must close the unused connection, because an old
// nginx worker cannot exit while it waits for the first request on a connection.
func TestACancelledRequestLeavesNoConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := New(Config{Socket: "control.sock"})
		defer client.Close()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		clientEnd, proxyEnd := net.Pipe()
		connected := make(chan struct{})
		// The dial cancels the request, and completes only after State has returned.
		client.http.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
			cancel()
			<-connected
			return clientEnd, nil
		}
		if _, err := client.State(ctx); err == nil {
			t.Error("the cancelled request succeeded")
		}
		close(connected)
		// ReadAll succeeds only if the client closes its end before the deadline.
		_ = proxyEnd.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := io.ReadAll(proxyEnd); err != nil {
			t.Errorf("the unused connection stays open: %v", err)
		}
	})
}
