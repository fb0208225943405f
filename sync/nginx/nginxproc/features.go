package nginxproc

import (
	"slices"
	"strconv"
	"strings"
)

// Features are the capabilities that only some builds of nginx have. Only this package looks at versions; all others ask for a feature.
// docs/start/install.md has the same as a table.
type Features struct {
	// HTTP2Directive means that "http2 on" replaces the parameter of listen. Such an nginx serves HTTP/1.1 and HTTP/2 on one port without TLS;
	// older ones serve only one of them.
	HTTP2Directive bool
	// HTTP3 means QUIC listeners on which every phase of the Lua module runs.
	HTTP3 bool
	// NoThreads means a build without thread pools, which is the default when building from source.
	NoThreads bool
	// Brotli is the file of that module, or "".
	Brotli string
	// ModSecurity is the file of that module. CoreRules are patterns for the files of the OWASP Core Rule Set, in their order and
	// separated by ":". Each is "" if it is not installed.
	ModSecurity, CoreRules string
}

// NeededForHTTP3 completes "HTTP/3 needs …".
const NeededForHTTP3 = "OpenResty 1.27.1 or newer, or nginx 1.25.3 or newer that was built with http_v3_module (nginx -V shows it)"

// NeededForBrotli completes "Brotli needs …".
const NeededForBrotli = "the package libnginx-mod-http-brotli-filter, and then a restart of headgate"

// features reads them off what "nginx -V" prints. The Lua module runs in requests of HTTP/3 from 0.10.26 on, which is the first
// that builds with nginx 1.25.3.
func (b build) features() Features {
	return Features{
		HTTP2Directive: atLeast(b.version, "1.25.1"),
		HTTP3:          b.hasHTTP3 && atLeast(b.version, "1.25.3"),
		NoThreads:      !b.hasThreads,
	}
}

// DelaysHTTP2Headers reports a fault of nginx before 1.23.0: over HTTP/2 with TLS, it holds the headers of a response back until the
// first byte of the body arrives.
func (i Installation) DelaysHTTP2Headers() bool { return !atLeast(i.Version, "1.23.0") }

// atLeast compares versions of nginx such as "1.25.1". What is not a number counts as 0.
func atLeast(version, oldest string) bool {
	return slices.Compare(numbers(version), numbers(oldest)) >= 0
}

func numbers(version string) []int {
	var all []int
	for part := range strings.SplitSeq(version, ".") {
		n, err := strconv.Atoi(part)
		if err != nil {
			n = 0
		}
		all = append(all, n)
	}
	return all
}
