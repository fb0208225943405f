package respond

import (
	"testing"

	"headgate/gateway/filter/blocktest"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for a respond block in the policy shop/p.
// The block is the YAML below spec.respond in an EdgePolicy. It makes the gateway send a fixed response.
func TestPushedJSON(t *testing.T) {
	// A World is a fake cluster, which is empty here. Its method Pushed translates a block into the JSON for the proxy. Kind describes the
	// block "respond". The status and the content type are defaults.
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
