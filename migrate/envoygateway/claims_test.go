package envoygateway

import "testing"

// A migration report may print a JSON Web Key Set (Value.Text) only if it has nothing but public keys. Shared secrets ("k"), private
// keys ("d") and unparsable input must be in Value.Hidden.
func TestOnlyPublicKeysAreShownInReports(t *testing.T) {
	for keys, wantShown := range map[string]bool{
		`{"keys": [{"kty": "RSA", "n": "AQAB", "e": "AQAB"}]}`:       true,
		`{"keys": [{"kty": "oct", "k": "c2hhcmVk"}]}`:                false,
		`{"keys": [{"kty": "EC", "x": "AA", "y": "AA", "d": "AA"}]}`: false,
		`{"kty": "oct", "k": "c2hhcmVk"}`:                            false,
		`not JSON`:                                                   false,
	} {
		got := keySetValue(keys)
		isShown := got.Text != ""
		isComplete := got.Text+got.Hidden == keys
		if isShown != wantShown || !isComplete {
			t.Errorf("%s: got %+v", keys, got)
		}
	}
}
