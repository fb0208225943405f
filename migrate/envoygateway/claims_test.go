package envoygateway

import "testing"

// keySetValue puts the text of a JSON Web Key Set either into the field Text, which a migration report prints, or into the field Hidden. It
// may use Text only if the set has nothing but public keys. Shared secrets ("k"), private keys ("d") and unparsable input must be hidden.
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
