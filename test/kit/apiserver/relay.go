package apiserver

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
)

// Relay makes the API server answer on a listener, such as one of another network namespace, until the test ends.
func (c *Cluster) Relay(t testing.TB, listener net.Listener) {
	t.Cleanup(func() { _ = listener.Close() })
	api, ctx := strings.TrimPrefix(c.URL, "https://"), t.Context()
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go func() {
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			out, err := new(net.Dialer).DialContext(context.WithoutCancel(ctx), "tcp", api)
			if err != nil {
				_ = in.Close()
				continue
			}
			go pipe(in, out)
			go pipe(out, in)
		}
	}()
}
