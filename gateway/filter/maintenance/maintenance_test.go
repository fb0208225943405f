package maintenance

import (
	"testing"

	"headgate/gateway/filter/blocktest"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for a maintenance block in the policy shop/p.
// A block is the YAML below spec.maintenance in an EdgePolicy. Its list "bypass" exempts clients, here those from Germany.
func TestPushedJSON(t *testing.T) {
	// w is an empty fake cluster. w.Pushed translates a block into JSON, and filtertest.ExpectPushedJSON compares that JSON with the expected
	// text.
	var w blocktest.World
	filtertest.ExpectPushedJSON(t, w.Pushed(t, Kind(), `{}`), `{"list":[{"policy":"shop/p"}]}`)
	filtertest.ExpectPushedJSON(t, w.Pushed(t, Kind(), `{retryAfter: 30m, bypass: [DE]}`),
		`{"list":[{"policy":"shop/p","retryAfter":1800,"bypass":{"countries":"DE"}}]}`)
}

// Each case is an invalid block in YAML, with a part of the expected error.
func TestInvalidSettingsAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		`false`:              "spec.maintenance: false has the wrong type",
		`{retryAfter: 8d}`:   "spec.maintenance.retryAfter: \"8d\" is out of range",
		`{bypass: [office]}`: "spec.maintenance.bypass[0]: \"office\" is not an address",
	} {
		blocktest.Refuses(t, Kind(), text, want)
	}
}
