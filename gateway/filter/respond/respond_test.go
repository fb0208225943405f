package respond

import (
	"testing"

	"headgate/gateway/filter/blocktest"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for a respond block in the policy shop/p.
// The block is the YAML below spec.respond in an EdgePolicy. It makes the gateway send a fixed response.
func TestPushedJSON(t *testing.T) {
	// w is an empty fake cluster. w.Pushed translates a block into JSON, and filtertest.ExpectPushedJSON compares
	// that JSON with the expected text.
	var w blocktest.World
	filtertest.ExpectPushedJSON(t, w.Pushed(t, Kind(), `{body: ok}`),
		`{"policy":"shop/p","status":200,"body":"ok","contentType":"text/plain"}`)
}

// Each case is an invalid block in YAML, with a part of the expected error.
func TestInvalidResponsesAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		`{status: 101}`:                   "spec.respond.status: 101 is out of range",
		`{status: 204, body: a}`:          "spec.respond.body: the status 204 has no body",
		`{contentType: "a/b;\r\nX-A: b"}`: "is not a media type",
	} {
		blocktest.Refuses(t, Kind(), text, want)
	}
}
