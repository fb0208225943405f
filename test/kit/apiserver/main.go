package apiserver

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// Main is for TestMain. It is [product.Isolate] with bin/testcluster among the programs. Without root it skips the package.
// It does not return.
func Main(m *testing.M, programs ...string) {
	if image := os.Getenv("POD_IMAGE"); strings.HasPrefix(image, EchoImage+":") {
		if err := echo(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	needs.OrSkipPackage(needs.Root())
	os.Exit(product.Isolate(m.Run, append(programs, "testcluster")...))
}
