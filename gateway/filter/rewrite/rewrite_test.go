package rewrite

import (
	"testing"

	"headgate/gateway/filter"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for the filter.
func TestPushedJSON(t *testing.T) {
	f := Filter{Path{To: "/new", Prefix: new("/old")}}
	filtertest.ExpectPushedJSON(t, filter.Encode(f), `{"path":{"to":"/new","prefix":"/old"}}`)
}
