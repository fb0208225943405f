package product

import (
	"cmp"
	"os"
	"slices"
	"strings"
)

// Proxy returns the path of the nginx under test: HEADGATE_TEST_PROXY, or else Debian's nginx.
func Proxy() string { return cmp.Or(os.Getenv("HEADGATE_TEST_PROXY"), "/usr/sbin/nginx") }

// ProxyVariables returns the environment variables that make headgate use the nginx under test. Without HEADGATE_TEST_PROXY, it returns
// none, so that the tests also cover headgate's own search for nginx.
func ProxyVariables() []string {
	if os.Getenv("HEADGATE_TEST_PROXY") == "" {
		return nil
	}
	return []string{"HEADGATE_PROXY_BINARY=" + Proxy()}
}

// Environment returns the test's environment without any HEADGATE_* variables, except for ProxyVariables.
func Environment() []string {
	others := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "HEADGATE_") })
	return append(others, ProxyVariables()...)
}
