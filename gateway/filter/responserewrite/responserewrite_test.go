package responserewrite

import (
	"testing"

	"headgate/gateway/filter"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for the filter, which rewrites the Set-Cookie and Location headers of
// responses. Each Replacement has the old text and the new text.
func TestPushedJSON(t *testing.T) {
	f := Filter{CookieDomain: Replacement{"a", "b"}, CookiePath: Replacement{"/a", "/b"}, Location: Replacement{"/c", "/d"}}
	filtertest.ExpectPushedJSON(t, filter.Encode(f), `{"domain":["a","b"],"path":["/a","/b"],"location":["/c","/d"],"relative":false}`)
}

// Each annotation's parser gets injection attempts, and may accept only values that match the annotation's regular expression.
func TestHostileValues(t *testing.T) {
	// The cookie annotations take "off", or "OLD NEW" in printable ASCII ([ -~]). AllowSurroundingSpace allows white space around the value.
	grammars := map[string]string{
		"proxy-cookie-domain": filtertest.AllowSurroundingSpace(`off|[ -~]+ [ -~]+`),
		"proxy-cookie-path":   filtertest.AllowSurroundingSpace(`off|[ -~]+ [ -~]+`),
		"proxy-redirect-from": filtertest.Word,
		"proxy-redirect-to":   filtertest.Word,
	}
	for _, a := range Kind().Annotations {
		filtertest.Hostile(t, a.Name, a.Example, grammars[a.Name], a.Parse)
	}
}
