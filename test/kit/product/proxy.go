package product

import (
	"cmp"
	"os"
	"slices"
	"strings"
)

// Proxy returns the path of the nginx under test: HEADGATE_TEST_PROXY, or else an installed one, in headgate's order of preference.
func Proxy() string {
	const debian = "/usr/sbin/nginx"
	installed := debian
	for _, path := range []string{"/usr/local/openresty/nginx/sbin/nginx", debian, "/usr/bin/nginx", "/usr/local/nginx/sbin/nginx"} {
		if _, err := os.Stat(path); err == nil {
			installed = path
			break
		}
	}
	return cmp.Or(os.Getenv("HEADGATE_TEST_PROXY"), installed)
}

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
