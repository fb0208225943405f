package apiserver

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// Main is the TestMain of packages that start an API server. It builds bin/testcluster and the given programs, runs the tests in
// an isolated network namespace ([product.Isolate]), and exits. Without root, it skips the package.
func Main(m *testing.M, programs ...string) {
	// The cluster starts this same test binary as the process of each EchoImage pod. Serve HTTP then, instead of running tests.
	if image := os.Getenv("POD_IMAGE"); strings.HasPrefix(image, EchoImage+":") {
		if err := runEchoServer(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	needs.OrSkipPackage(needs.Root())
	os.Exit(product.Isolate(m.Run, append(programs, "testcluster")...))
}
