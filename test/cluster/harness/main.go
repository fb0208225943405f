package harness

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"headgate/test/product"
)

// Main is for TestMain. It is [product.Isolate] with bin/testcluster among the programs. It needs root and iproute2; without root
// the package is skipped, which CI=true turns into a failure. It does not return.
func Main(m *testing.M, programs ...string) {
	if image := os.Getenv("POD_IMAGE"); strings.HasPrefix(image, EchoImage+":") {
		if err := echo(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	NeedRoot()
	os.Exit(product.Isolate(m.Run, append(programs, "testcluster")...))
}

// NeedRoot is for a TestMain whose tests cannot do without their network namespace. Without root it ends the process.
func NeedRoot() {
	if os.Geteuid() != 0 {
		fmt.Fprintln(os.Stderr, "skipped: a network namespace of its own needs root")
		if os.Getenv("CI") == "true" {
			os.Exit(1)
		}
		os.Exit(0)
	}
}
