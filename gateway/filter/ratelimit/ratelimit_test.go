package ratelimit

import (
	"testing"

	"headgate/gateway/filter"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for the filter.
func TestPushedJSON(t *testing.T) {
	f := Filter{
		Zone:            "0123456789abcdef", // identifies the counters
		PerSecond:       1,
		PerMinute:       2,
		BurstMultiplier: 3,
		InFlight:        4,
		Group:           true, // the rates apply to all edge hosts together
		RateStatus:      429,
		InFlightStatus:  429,
		BytesPerSecond:  1024,
		AfterBytes:      2048,
		Exempt:          "clients-abc", // the name of a list of client IPs that are not limited
	}
	filtertest.ExpectPushedJSON(t, filter.Encode(f),
		`{"zone":"0123456789abcdef","perSecond":1,"perMinute":2,"burst":3,"inFlight":4,"group":true,"rateStatus":429,`+
			`"inFlightStatus":429,"bytesPerSecond":1024,`+
			`"afterBytes":2048,"exempt":"clients-abc"}`)
}

// filtertest.Hostile feeds injection attempts, built around the annotation's example value, to each annotation's parser. The parser may
// accept only values that match the annotation's regular expression in grammars.
func TestHostileValues(t *testing.T) {
	grammars := map[string]string{
		"limit-allowlist":        filtertest.Networks,
		"limit-whitelist":        filtertest.Networks,
		"limit-burst-multiplier": filtertest.Number,
		"limit-connections":      filtertest.Number,
		"limit-rate":             filtertest.Number,
		"limit-rate-after":       filtertest.Number,
		"limit-rpm":              filtertest.Number,
		"limit-rps":              filtertest.Number,
	}
	for _, a := range Kind().Annotations {
		filtertest.Hostile(t, a.Name, a.Example, grammars[a.Name], a.Parse)
	}
}
