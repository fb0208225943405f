package acceptance

import (
	"net/http"
	"testing"

	"headgate/test/kit/product"
)

// The setting must also work with an nginx before 1.25.1, where Lua switches the connection to HTTP/2.
func TestListenerWithH2CAcceptsBothProtocols(t *testing.T) {
	t.Parallel()
	g := start(t, "", "HEADGATE_LISTENERS_H2C=true")
	for _, major := range []int{1, 2} {
		transport := &http.Transport{Protocols: &http.Protocols{}}
		transport.Protocols.SetHTTP1(major == 1)
		transport.Protocols.SetUnencryptedHTTP2(major == 2)
		defer transport.CloseIdleConnections()

		response, err := (&http.Client{Transport: transport, Timeout: product.WaitTimeout}).Get("http://" + g.HTTP)
		product.Must(t, err)
		product.Must(t, response.Body.Close())
		if response.ProtoMajor != major || response.StatusCode != http.StatusNotFound {
			t.Errorf("an HTTP/%d request for an unknown host got %s %s, want 404", major, response.Proto, response.Status)
		}
	}
}
