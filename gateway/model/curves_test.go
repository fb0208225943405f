package model

import "testing"

func TestCheckCurvesAcceptsOptionalGroups(t *testing.T) {
	for text, isValid := range map[string]bool{
		"auto":                    true,
		"X25519MLKEM768:X25519":   true,
		"?X25519MLKEM768:X25519":  true,
		"X25519:?X25519MLKEM768":  true,
		"?":                       false,
		"X25519:?":                false,
		"??X25519MLKEM768":        false,
		"X25519MLKEM768?:X25519":  false,
		"?X25519MLKEM768; listen": false,
	} {
		if err := CheckCurves(text); (err == nil) != isValid {
			t.Errorf("CheckCurves(%q) = %v, want valid: %t", text, err, isValid)
		}
	}
}
