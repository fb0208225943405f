package config

import (
	"strings"
	"testing"
)

func TestTracingIsChecked(t *testing.T) {
	// All these endpoints are invalid. "hush" is a secret, which the error must not reveal.
	for _, endpoint := range []string{
		"collector:4318", "grpc://collector", "http://", "http://a:70000", "https://a:hush@b", "https://a/?key=hush",
	} {
		c := Default()
		c.Tracing.Endpoint = endpoint
		err := c.Check()
		if err == nil || !strings.Contains(err.Error(), "tracing.endpoint") {
			t.Errorf("%s: want an error that names the key, got %v", endpoint, err)
			continue
		}
		if strings.Contains(err.Error(), "hush") {
			t.Errorf("%s: the error reveals the secret: %v", endpoint, err)
		}
	}
	// Each percentage maps to the expected number of sampled requests per million.
	const refused = -1
	for share, want := range map[string]int{
		"0%": 0, "0.0001%": 1, "0.29%": 2900, "100%": 1e6, "0.01": refused, "101%": refused, "-1%": refused,
	} {
		c := Default()
		c.Tracing.Endpoint = "http://[::1]:4318"
		c.Tracing.Share = share
		got := c.Tracing.Sampling().PerMillion
		if c.Check() != nil {
			got = refused
		}
		if got != want {
			t.Errorf("%s: got %d, want %d", share, got, want)
		}
	}
}
